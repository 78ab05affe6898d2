//! The compression function of MD5 (RFC 1321) over eight messages at once.
//!
//! One message is a chain of dependent steps and leaves most of a core idle; eight independent ones fill
//! it. With AVX2 or AVX-512, eight blocks take hardly longer than one. Other processors hash one message after the other.

/// Messages hashed side by side.
pub const LANES: usize = 8;

/// Bytes of a block.
pub const BLOCK_BYTES: usize = 64;

/// A chaining value.
pub type State = [u32; 4];

/// The chaining value before the first block.
pub const INITIAL: State = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];

/// Returns from how many messages on [`compress_many`] is faster than [`compress_one`] for each
/// (`cargo test --release -p plinth-gateway measure_lanes -- --ignored --nocapture`).
pub fn worth_it_from() -> usize {
    if kernels().next().is_some() { 2 } else { usize::MAX }
}

/// Takes the first `blocks` blocks of each message into its chaining value; lanes beyond the messages
/// given stay idle.
pub fn compress_many(messages: &mut [(State, &[u8])], blocks: usize) {
    match kernels().next() {
        Some(kernel) => compress_with(kernel, messages, blocks),
        None => messages.iter_mut().for_each(|(state, bytes)| compress_one(state, &bytes[..blocks * BLOCK_BYTES])),
    }
}

/// Takes the whole blocks of one message into its chaining value.
pub fn compress_one(state: &mut State, bytes: &[u8]) {
    md5::block_api::compress(state, bytes.as_chunks().0);
}

/// Takes equally many blocks of each lane into its chaining value.
type Kernel = fn(&mut [State; LANES], &[&[[u8; BLOCK_BYTES]]; LANES]);

fn compress_with(kernel: Kernel, messages: &mut [(State, &[u8])], blocks: usize) {
    assert!(!messages.is_empty() && messages.len() <= LANES);
    // An idle lane works on the first message's bytes, and its result is dropped.
    let of_lane = |lane: usize| *messages.get(lane).unwrap_or(&messages[0]);
    let mut states = std::array::from_fn(|lane| of_lane(lane).0);
    kernel(&mut states, &std::array::from_fn(|lane| &of_lane(lane).1.as_chunks().0[..blocks]));
    for ((state, _), new) in messages.iter_mut().zip(states) {
        *state = new;
    }
}

/// Returns the kernels that this processor can run, the fastest first.
#[cfg(target_arch = "x86_64")]
fn kernels() -> impl Iterator<Item = Kernel> {
    let has_avx512 = is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vl");
    // SAFETY: it is returned only if the processor has the features.
    let avx512: Kernel = |states, blocks| unsafe { x86::with_avx512(states, blocks) };
    // SAFETY: it is returned only if the processor has the feature.
    let avx2: Kernel = |states, blocks| unsafe { x86::with_avx2(states, blocks) };
    has_avx512.then_some(avx512).into_iter().chain(is_x86_feature_detected!("avx2").then_some(avx2))
}

#[cfg(not(target_arch = "x86_64"))]
fn kernels() -> impl Iterator<Item = Kernel> {
    std::iter::empty()
}

/// The kernels are intrinsics in macros, so that their speed depends neither on inlining nor on the auto-vectoriser.
#[cfg(target_arch = "x86_64")]
mod x86 {
    use crate::hashing::lanes::{BLOCK_BYTES, LANES, State};
    use std::arch::x86_64::*;

    /// The integer parts of 2^32 × |sin(i + 1)|.
    #[rustfmt::skip]
    const SINES: [u32; 64] = [
        0xd76aa478, 0xe8c7b756, 0x242070db, 0xc1bdceee, 0xf57c0faf, 0x4787c62a, 0xa8304613, 0xfd469501,
        0x698098d8, 0x8b44f7af, 0xffff5bb1, 0x895cd7be, 0x6b901122, 0xfd987193, 0xa679438e, 0x49b40821,
        0xf61e2562, 0xc040b340, 0x265e5a51, 0xe9b6c7aa, 0xd62f105d, 0x02441453, 0xd8a1e681, 0xe7d3fbc8,
        0x21e1cde6, 0xc33707d6, 0xf4d50d87, 0x455a14ed, 0xa9e3e905, 0xfcefa3f8, 0x676f02d9, 0x8d2a4c8a,
        0xfffa3942, 0x8771f681, 0x6d9d6122, 0xfde5380c, 0xa4beea44, 0x4bdecfa9, 0xf6bb4b60, 0xbebfbc70,
        0x289b7ec6, 0xeaa127fa, 0xd4ef3085, 0x04881d05, 0xd9d4d039, 0xe6db99e5, 0x1fa27cf8, 0xc4ac5665,
        0xf4292244, 0x432aff97, 0xab9423a7, 0xfc93a039, 0x655b59c3, 0x8f0ccc92, 0xffeff47d, 0x85845dd1,
        0x6fa87e4f, 0xfe2ce6e0, 0xa3014314, 0x4e0811a1, 0xf7537e82, 0xbd3af235, 0x2ad7d2bb, 0xeb86d391,
    ];

    /// The function of each of the four rounds. `$b` is the word that is ready last, so it passes the fewest instructions.
    macro_rules! mix {
        (0, $b:ident, $c:ident, $d:ident) => {
            _mm256_xor_si256($d, _mm256_and_si256($b, _mm256_xor_si256($c, $d)))
        };
        (1, $b:ident, $c:ident, $d:ident) => {
            _mm256_or_si256(_mm256_and_si256($b, $d), _mm256_andnot_si256($d, $c))
        };
        (2, $b:ident, $c:ident, $d:ident) => {
            _mm256_xor_si256($b, _mm256_xor_si256($c, $d))
        };
        (3, $b:ident, $c:ident, $d:ident) => {
            _mm256_xor_si256($c, _mm256_or_si256($b, _mm256_xor_si256($d, _mm256_set1_epi32(-1))))
        };
    }

    /// One step; `$added` is its word of the message plus its sine.
    macro_rules! step {
        ($round:tt, $a:ident, $b:ident, $c:ident, $d:ident, $added:expr, $shift:literal) => {
            let sum = _mm256_add_epi32(_mm256_add_epi32($a, $added), mix!($round, $b, $c, $d));
            let turned = _mm256_or_si256(_mm256_slli_epi32::<$shift>(sum), _mm256_srli_epi32::<{ 32 - $shift }>(sum));
            $a = _mm256_add_epi32($b, turned);
        };
    }

    /// Sixteen steps. Step i takes word `$first + $stride * i` of the message.
    macro_rules! round {
        ($round:tt, $now:ident, $words:ident, $sines:ident, $first:literal, $stride:literal,
         [$s0:literal, $s1:literal, $s2:literal, $s3:literal]) => {
            let added = |i: usize| {
                _mm256_add_epi32($words[($first + $stride * i) % 16], _mm256_set1_epi32($sines[$round][i] as i32))
            };
            let [mut a, mut b, mut c, mut d] = $now;
            for four in 0..4 {
                step!($round, a, b, c, d, added(4 * four), $s0);
                step!($round, d, a, b, c, added(4 * four + 1), $s1);
                step!($round, c, d, a, b, added(4 * four + 2), $s2);
                step!($round, b, c, d, a, added(4 * four + 3), $s3);
            }
            $now = [a, b, c, d];
        };
    }

    /// Turns four words of each lane into four vectors with one word of every lane. `$row` gives the words of two lanes.
    macro_rules! transposed {
        ($row:ident) => {{
            let (r0, r1, r2, r3) = ($row(0), $row(1), $row(2), $row(3));
            let (low01, high01) = (_mm256_unpacklo_epi32(r0, r1), _mm256_unpackhi_epi32(r0, r1));
            let (low23, high23) = (_mm256_unpacklo_epi32(r2, r3), _mm256_unpackhi_epi32(r2, r3));
            [
                _mm256_unpacklo_epi64(low01, low23),
                _mm256_unpackhi_epi64(low01, low23),
                _mm256_unpacklo_epi64(high01, high23),
                _mm256_unpackhi_epi64(high01, high23),
            ]
        }};
    }

    /// With AVX-512 the compiler makes one instruction of each rotation and of each `mix!`.
    macro_rules! kernel {
        ($name:ident, $features:literal) => {
            #[target_feature(enable = $features)]
            pub fn $name(states: &mut [State; LANES], blocks: &[&[[u8; BLOCK_BYTES]]; LANES]) {
                // As constants, the compiler would add them last, where every step waits for it.
                let sines: &[[u32; 16]] = &std::hint::black_box(&SINES).as_chunks().0[..4];
                // SAFETY: a state has the 16 bytes that each half of a load reads.
                let row = |lane: usize| unsafe {
                    _mm256_loadu2_m128i(states[lane + 4].as_ptr().cast(), states[lane].as_ptr().cast())
                };
                let mut state = transposed!(row);
                for block in 0..blocks[0].len() {
                    let mut words = [_mm256_setzero_si256(); 16];
                    for four in 0..4 {
                        let at = |lane: usize| blocks[lane][block][16 * four..][..16].as_ptr().cast();
                        // SAFETY: `at` points to the 16 bytes that each half of a load reads.
                        let row = |lane: usize| unsafe { _mm256_loadu2_m128i(at(lane + 4), at(lane)) };
                        [words[4 * four], words[4 * four + 1], words[4 * four + 2], words[4 * four + 3]] =
                            transposed!(row);
                    }
                    let mut now = state;
                    round!(0, now, words, sines, 0, 1, [7, 12, 17, 22]);
                    round!(1, now, words, sines, 1, 5, [5, 9, 14, 20]);
                    round!(2, now, words, sines, 5, 3, [4, 11, 16, 23]);
                    round!(3, now, words, sines, 0, 7, [6, 10, 15, 21]);
                    for word in 0..4 {
                        state[word] = _mm256_add_epi32(state[word], now[word]);
                    }
                }
                // SAFETY: a vector is eight words, and any bits are a word.
                let words = unsafe { std::mem::transmute::<[__m256i; 4], [[u32; LANES]; 4]>(state) };
                *states = std::array::from_fn(|lane| words.map(|word| word[lane]));
            }
        };
    }

    kernel!(with_avx2, "avx2");
    kernel!(with_avx512, "avx2,avx512f,avx512vl");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_of(lane: usize, count: usize) -> Vec<u8> {
        (0..count).map(|i| (i * 7 + lane * 31) as u8).collect()
    }

    #[test]
    fn every_kernel_agrees_with_one_message_alone() {
        let bytes: Vec<Vec<u8>> = (0..LANES).map(|lane| bytes_of(lane, 700)).collect();
        for kernel in kernels().map(Some).chain([None]) {
            for count in 1..=LANES {
                // Each lane has a state and an alignment of its own.
                let begun = |lane: usize| (INITIAL.map(|word| word ^ lane as u32), &bytes[lane][lane..]);
                let mut many = Vec::from_iter((0..count).map(begun));
                match kernel {
                    Some(kernel) => compress_with(kernel, &mut many, 10),
                    None => compress_many(&mut many, 10),
                }
                for (lane, (state, _)) in many.into_iter().enumerate() {
                    let (mut alone, bytes) = begun(lane);
                    compress_one(&mut alone, &bytes[..640]);
                    assert_eq!(state, alone);
                }
            }
        }
    }

    #[test]
    #[ignore = "a measurement"]
    #[expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]
    fn measure_lanes() {
        const BYTES: usize = 1 << 20;
        let bytes: Vec<Vec<u8>> = (0..LANES).map(|lane| bytes_of(lane, BYTES)).collect();
        let seconds = |work: &mut dyn FnMut()| {
            let runs = (0..9).map(|_| {
                let started = std::time::Instant::now();
                work();
                started.elapsed().as_secs_f64()
            });
            runs.fold(f64::INFINITY, f64::min)
        };
        let alone = seconds(&mut || compress_one(&mut INITIAL.clone(), std::hint::black_box(&bytes[0])));
        println!("alone: {:.2} GiB/s", BYTES as f64 / alone / (1u64 << 30) as f64);
        for (number, kernel) in kernels().enumerate() {
            let mut many = Vec::from_iter(bytes.iter().map(|bytes| (INITIAL, &bytes[..])));
            let together = seconds(&mut || compress_with(kernel, &mut many, BYTES / BLOCK_BYTES));
            println!("kernel {number}: eight messages take {:.2} of the time of one alone", together / alone);
        }
    }
}
