//! Matrix arithmetic for Reed-Solomon codes: builds, inverts and applies small matrices over GF(2⁸), polynomial 0x11D.

use reed_solomon_erasure::galois_8;

/// Returns the m × k parity rows of matrix 1, row by row: a Vandermonde matrix, times the inverse of its first k rows.
pub(crate) fn vandermonde_parity_rows(k: usize, m: usize) -> Vec<u8> {
    let power = |row: usize, column| galois_8::exp(u8::try_from(row).expect("k + m is at most 256"), column);
    let top = (0..k * k).map(|cell| power(cell / k, cell % k)).collect();
    let inverse = invert(top, k).expect("a Vandermonde matrix is regular");
    let cell = |row, column| (0..k).fold(0, |sum, i| sum ^ galois_8::mul(power(row, i), inverse[i * k + column]));
    (0..m * k).map(|index| cell(k + index / k, index % k)).collect()
}

/// Inverts an n × n matrix by Gauss-Jordan elimination; nothing where it is singular.
pub(crate) fn invert(mut matrix: Vec<u8>, n: usize) -> Option<Vec<u8>> {
    let mut inverse = vec![0; n * n];
    for index in 0..n {
        inverse[index * n + index] = 1;
    }
    for column in 0..n {
        let pivot = (column..n).find(|&row| matrix[row * n + column] != 0)?;
        for index in 0..n {
            matrix.swap(pivot * n + index, column * n + index);
            inverse.swap(pivot * n + index, column * n + index);
        }
        let scale = galois_8::div(1, matrix[column * n + column]);
        for index in 0..n {
            matrix[column * n + index] = galois_8::mul(matrix[column * n + index], scale);
            inverse[column * n + index] = galois_8::mul(inverse[column * n + index], scale);
        }
        for row in (0..n).filter(|&row| row != column) {
            let factor = matrix[row * n + column];
            for index in 0..n {
                matrix[row * n + index] ^= galois_8::mul(factor, matrix[column * n + index]);
                inverse[row * n + index] ^= galois_8::mul(factor, inverse[column * n + index]);
            }
        }
    }
    Some(inverse)
}

/// Adds `factor` times `input` to `out`, or starts `out` with it; `input` may be shorter than
/// `out` (the rest counts as zeros) or longer (the rest is not looked at).
pub(crate) fn accumulate(factor: u8, input: &[u8], out: &mut [u8], start: bool) {
    let common = input.len().min(out.len());
    let (head, tail) = out.split_at_mut(common);
    let input = &input[..common];
    match (start, factor) {
        // The SIMD kernels take the address of the first byte: there must be one.
        _ if common == 0 => {}
        (true, 0) => head.fill(0),
        (true, 1) => head.copy_from_slice(input),
        (false, 0) => {}
        _ if !has_vector_kernels() => accumulate_bytewise(factor, input, head, start),
        (true, _) => galois_8::mul_slice(factor, input, head),
        (false, _) => galois_8::mul_slice_xor(factor, input, head),
    }
    if start {
        tail.fill(0);
    }
}

/// Returns whether this processor runs the kernels of `reed-solomon-erasure`, which on x86-64 are compiled for Haswell.
fn has_vector_kernels() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("avx2") && is_x86_feature_detected!("bmi2");
    #[cfg(not(target_arch = "x86_64"))]
    true
}

fn accumulate_bytewise(factor: u8, input: &[u8], out: &mut [u8], start: bool) {
    for (out, input) in out.iter_mut().zip(input) {
        *out = galois_8::mul(factor, *input) ^ if start { 0 } else { *out };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parity_rows_are_those_of_the_reed_solomon_crate() {
        for (k, m) in (1..=20).flat_map(|k| (1..=8).map(move |m| (k, m))) {
            let (codec, rows) = (galois_8::ReedSolomon::new(k, m).unwrap(), vandermonde_parity_rows(k, m));
            let units: Vec<Vec<u8>> = (0..k).map(|row| (0..k).map(|at| u8::from(at == row)).collect()).collect();
            let mut parity = vec![vec![0; k]; m];
            codec.encode_sep(&units, &mut parity).unwrap();
            assert_eq!(parity.concat(), rows, "{k}+{m}");
        }
    }

    #[test]
    fn a_processor_without_vector_kernels_gets_the_same_bytes() {
        let input: Vec<u8> = (0..=255).collect();
        for (factor, start) in (0..=255).flat_map(|factor| [(factor, true), (factor, false)]) {
            let (mut one, mut other) = ([0x5a; 256], [0x5a; 256]);
            accumulate(factor, &input, &mut one, start);
            accumulate_bytewise(factor, &input, &mut other, start);
            assert_eq!(one, other, "{factor}, {start}");
        }
    }

    #[test]
    fn inverse_times_matrix_is_unity() {
        let matrix = vandermonde_parity_rows(4, 4);
        let inverse = invert(matrix.clone(), 4).unwrap();
        for row in 0..4 {
            for column in 0..4 {
                let sum = (0..4).fold(0, |sum, i| sum ^ galois_8::mul(matrix[row * 4 + i], inverse[i * 4 + column]));
                assert_eq!(sum, u8::from(row == column));
            }
        }
    }

    #[test]
    fn singular_matrix_has_no_inverse() {
        assert_eq!(invert(vec![1, 2, 1, 2], 2), None);
    }
}
