//! Tests of the encoding and decoding of transport frames, against a golden file and with damaged input.

use super::*;
use plinth_memory::buffer::BLOCK_BYTES;
use plinth_wire::{FailureKind, Role};
use proptest::prelude::*;

#[path = "../../../../tests/format/golden.rs"]
mod golden;

const GOLDEN: &str = "transport_frames.hex";

fn bytes_of(frame: &OutFrame) -> Vec<u8> {
    let mut bytes = frame.prefix.to_vec();
    bytes.extend_from_slice(&frame.header);
    frame.payload.iter().for_each(|part| bytes.extend_from_slice(part));
    bytes
}

/// Decodes everything that is in `input`, fed in pieces of `step` bytes.
fn decode_all(input: &[u8], step: usize, bounds: Bounds) -> Result<Vec<Frame>, FrameError> {
    let mut decoder = Decoder::new(bounds, BufferPool::new());
    let mut frames = Vec::new();
    for mut piece in input.chunks(step.max(1)) {
        while let Some(frame) = decoder.decode(&mut piece)? {
            frames.push(frame);
        }
        assert!(piece.is_empty(), "the decoder takes all that it is given");
    }
    Ok(frames)
}

fn request(id: u64, header: &[u8], payload: Vec<Bytes>) -> OutFrame {
    let head = FrameHead { kind: FrameKind::Request, method: Some(Method::Storage), deadline_ms: 1500, id };
    OutFrame::new(head, Bytes::copy_from_slice(header), payload)
}

fn samples() -> Vec<(&'static str, OutFrame)> {
    let hello = Hello {
        version: HELLO_VERSION,
        cluster: ClusterId(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff),
        node: NodeId(7),
        incarnation: Incarnation(3),
        lane: Lane::Bulk,
        peer_incarnation: Some(Incarnation(2)),
        bare_key: None,
        takes_puts_without_crc: false,
    };
    let response = FrameHead { kind: FrameKind::Response, method: None, deadline_ms: 0, id: 0x1_0000_0002 };
    let failure = Failure { retry_after_ms: Some(20), ..Failure::new(FailureKind::Busy, "queue is full") };
    vec![
        ("hello", OutFrame::hello(&hello)),
        ("request", request(0x1_0000_0001, b"header", vec![Bytes::from_static(b"pay"), Bytes::from_static(b"load")])),
        ("response", OutFrame::new(response, Bytes::from_static(b"reply"), vec![Bytes::from_static(b"bytes")])),
        ("failure", OutFrame::failure(0x1_0000_0003, &failure)),
        ("cancel", OutFrame::cancel(0x1_0000_0004)),
        ("ping", OutFrame::ping()),
        ("goodbye", OutFrame::goodbye(&Failure::new(FailureKind::Unavailable, "node is shutting down"))),
    ]
}

fn samples_text() -> String {
    samples().iter().map(|(name, frame)| format!("# {name}\n{}", to_hex(&bytes_of(frame)))).collect()
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.chunks(32).map(|line| plinth_tests::hex(line) + "\n").collect()
}

#[test]
fn frames_are_those_of_the_golden_file() {
    golden::assert_golden(GOLDEN, &samples_text());
}

#[test]
fn golden_bytes_decode_to_what_was_meant() {
    let text = golden::golden(GOLDEN, &samples_text());
    let digits: String = text.lines().filter(|line| !line.starts_with('#')).collect();
    let bytes = plinth_tests::from_hex(&digits);
    let frames = decode_all(&bytes, 5, Bounds::NODE).unwrap();
    assert_eq!(frames.len(), 7);
    let hello = Hello::decode(&frames[0].header).unwrap();
    assert_eq!((hello.node, hello.lane, hello.peer_incarnation), (NodeId(7), Lane::Bulk, Some(Incarnation(2))));
    let expected =
        FrameHead { kind: FrameKind::Request, method: Some(Method::Storage), deadline_ms: 1500, id: 0x1_0000_0001 };
    assert_eq!(frames[1].head, expected);
    assert_eq!((&frames[1].header[..], &frames[1].payload[..]), (&b"header"[..], &b"payload"[..]));
    assert_eq!(Failure::decode(&frames[3].header).unwrap().retry_after_ms, Some(20));
    // The words of the role table are part of the conversation.
    assert_eq!(Role::ALL.len(), 7);
}

#[test]
fn a_bare_frame_is_that_of_the_golden_file_and_needs_an_agreement() {
    let key = BareKey::decode(&[7; 32]).unwrap();
    let hello = Hello { bare_key: Some(key.clone()), ..Hello::decode(&samples()[0].1.header).unwrap() };
    let head = FrameHead { kind: FrameKind::Response, method: None, deadline_ms: 0, id: 2 };
    let frame = OutFrame::bare(head, Bytes::from_static(b"reply"), vec![Bytes::from_static(b"sealed")]);
    let in_tls = [&frame.prefix[..], &frame.header, &Tags::new(&key).make(b"sealed")].concat();
    let text =
        format!("# hello\n{}# response in TLS\n{}", to_hex(&bytes_of(&OutFrame::hello(&hello))), to_hex(&in_tls));
    golden::assert_golden("transport_bare.hex", &text);
    assert_eq!(decode_all(&in_tls, 5, Bounds::NODE), Err(FrameError::Flags(FLAG_BARE)));

    let decoder_after = |bytes: &[u8], step: usize| {
        let mut decoder = Decoder::new(Bounds::NODE, BufferPool::new());
        decoder.accept_bare(&key);
        bytes.chunks(step).try_for_each(|mut piece| decoder.decode(&mut piece).map(drop)).map(|()| decoder)
    };
    for step in 1..=in_tls.len() {
        let mut decoder = decoder_after(&in_tls, step).unwrap();
        decoder.bare_room().unwrap().copy_from_slice(b"sealed");
        assert_eq!(decoder.take_bare(2), Ok(None));
        let frame = decoder.take_bare(4).unwrap().unwrap();
        assert_eq!((frame.head, &frame.header[..], &frame.payload[..]), (head, &b"reply"[..], &b"sealed"[..]));
    }
    let with_more = decoder_after(&[&in_tls[..], b"s"].concat(), 100).err();
    assert_eq!(with_more, Some(FrameError::Unexpected("plaintext in place of a bare payload")));
}

#[test]
fn a_put_without_a_crc_is_that_of_the_golden_file_and_is_taken_only_by_agreement_for_a_disk_and_in_tls() {
    let hello = Hello { takes_puts_without_crc: true, ..Hello::decode(&samples()[0].1.header).unwrap() };
    let head = |method| FrameHead { kind: FrameKind::Request, method: Some(method), deadline_ms: 1500, id: 2 };
    let put = |method| bytes_of(&OutFrame::without_crc(head(method), "put".into(), vec!["frames".into()]));
    let text =
        format!("# hello\n{}# put\n{}", to_hex(&bytes_of(&OutFrame::hello(&hello))), to_hex(&put(Method::Storage)));
    golden::assert_golden("transport_put_without_crc.hex", &text);
    let agreed = |bytes: Vec<u8>| {
        let mut decoder = Decoder::new(Bounds::NODE, BufferPool::new());
        decoder.accept_puts_without_crc();
        decoder.accept_bare(&BareKey::decode(&[7; 32]).unwrap());
        decoder.decode(&mut &bytes[..])
    };
    assert_eq!(agreed(put(Method::Storage)).unwrap().unwrap().payload, "frames");
    assert_eq!(decode_all(&put(Method::Storage), 5, Bounds::NODE), Err(FrameError::Flags(FLAG_UNCHECKED)));
    assert_eq!(agreed(put(Method::Raft)), Err(FrameError::Flags(FLAG_UNCHECKED)));
    let bare = OutFrame::unchecked(head(Method::Storage), true, "put".into(), vec!["frames".into()]);
    assert_eq!(agreed(bytes_of(&bare)), Err(FrameError::Flags(FLAG_UNCHECKED | FLAG_BARE)));
}

#[test]
fn unchecked_frames_are_those_of_the_golden_file() {
    let head = FrameHead { kind: FrameKind::Response, method: None, deadline_ms: 0, id: 2 };
    let response = |is_bare| OutFrame::unchecked(head, is_bare, "reply".into(), vec!["sealed".into()]);
    let [asking, in_tls, bare] =
        [request(2, b"header", vec![]).accepting_unchecked(), response(false), response(true)].map(|it| bytes_of(&it));
    let text =
        format!("# request\n{}# response\n{}# bare response\n{}", to_hex(&asking), to_hex(&in_tls), to_hex(&bare));
    golden::assert_golden("transport_unchecked.hex", &text);
    let frames = decode_all(&[asking, in_tls].concat(), 5, Bounds::NODE).unwrap();
    assert!(frames[0].is_unchecked && frames[1].is_unchecked && frames[1].payload == "sealed");
    assert_eq!(decode_all(&bare, 5, Bounds::NODE), Err(FrameError::Flags(FLAG_BARE | FLAG_UNCHECKED)));
    let head = FrameHead { kind: FrameKind::Request, method: Some(Method::Storage), ..head };
    let put = bytes_of(&OutFrame::unchecked(head, false, "put".into(), vec!["frames".into()]));
    assert_eq!(decode_all(&put, 5, Bounds::NODE), Err(FrameError::Flags(FLAG_UNCHECKED)), "a request is checked");
}

#[test]
fn every_flipped_bit_shows() {
    let bytes = bytes_of(&request(9, b"some header", vec![Bytes::from(vec![0xa5; 300])]));
    assert_eq!(decode_all(&bytes, 7, Bounds::NODE).unwrap().len(), 1);
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        match decode_all(&flipped, bytes.len(), Bounds::NODE) {
            Err(_) => {}
            // A longer length waits for bytes that never come.
            Ok(frames) => assert!(frames.is_empty(), "bit {bit}"),
        }
    }
}

#[test]
fn lengths_above_their_bounds_are_refused_at_the_prefix() {
    let claim = |kind: FrameKind, header: u32, payload: u32, bounds| {
        let mut bytes = bytes_of(&request(1, b"", vec![]));
        bytes[1] = kind as u8;
        bytes[2] = if kind == FrameKind::Request { Method::Meta as u8 } else { 0 };
        bytes[16..20].copy_from_slice(&header.to_le_bytes());
        bytes[20..24].copy_from_slice(&payload.to_le_bytes());
        decode_all(&bytes, 32, bounds)
    };
    let (header_max, payload_max) = (HEADER_BYTES_MAX as u32, PAYLOAD_BYTES_MAX as u32);
    for kind in FrameKind::ALL.iter().copied() {
        assert_eq!(claim(kind, header_max + 1, 0, Bounds::NODE), Err(FrameError::Length), "{kind:?}");
        assert_eq!(claim(kind, 0, payload_max + 1, Bounds::NODE), Err(FrameError::Length), "{kind:?}");
        assert_eq!(claim(kind, u32::MAX, u32::MAX, Bounds::NODE), Err(FrameError::Length), "{kind:?}");
    }
    assert_eq!(claim(FrameKind::Ping, 0, 1, Bounds::NODE), Err(FrameError::Length));
    assert_eq!(claim(FrameKind::Hello, 4097, 0, Bounds::NODE), Err(FrameError::Length));
    assert_eq!(claim(FrameKind::Request, 0, 1, Bounds::UNAUTHENTICATED), Err(FrameError::Length));
    assert_eq!(claim(FrameKind::Request, (64 << 10) + 1, 0, Bounds::UNAUTHENTICATED), Err(FrameError::Length));
    // Within the bounds, a header is awaited as it comes: nothing is decided yet.
    assert_eq!(claim(FrameKind::Request, header_max, payload_max, Bounds::NODE), Ok(vec![]));
}

#[test]
fn unknown_words_are_refused_by_name() {
    let with = |at: usize, value: u8| {
        let mut bytes = bytes_of(&request(1, b"", vec![]));
        bytes[at] = value;
        decode_all(&bytes, 32, Bounds::NODE)
    };
    assert_eq!(with(0, 2), Err(FrameError::Version(2)));
    assert_eq!(with(1, 99), Err(FrameError::Kind(99)));
    assert_eq!(with(2, 99), Err(FrameError::Method(99)));
    assert_eq!(with(2, 0), Err(FrameError::Method(0)));
    assert_eq!(with(3, 2), Err(FrameError::Flags(2)));
    // An ignorable flag passes, once the checksum covers it.
    let mut bytes = bytes_of(&request(1, b"", vec![]));
    bytes[3] = 0x10;
    let prefix: [u8; PREFIX_BYTES] = bytes[..].try_into().unwrap();
    bytes[28..].copy_from_slice(&head_sum(&prefix, b"").to_le_bytes());
    assert_eq!(decode_all(&bytes, 32, Bounds::NODE).unwrap().len(), 1);
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(256))]

    #[test]
    fn frames_return_however_they_are_cut(
        frames in prop::collection::vec((any::<u64>(), prop::collection::vec(any::<u8>(), 0..300),
            prop::collection::vec(prop::collection::vec(any::<u8>(), 0..5000), 0..4)), 1..8),
        step in 1usize..6000,
    ) {
        let mut bytes = Vec::new();
        for (id, header, parts) in &frames {
            let parts = parts.iter().cloned().map(Bytes::from).collect();
            bytes.extend(bytes_of(&request(*id, header, parts)));
        }
        let decoded = decode_all(&bytes, step, Bounds::NODE).unwrap();
        prop_assert_eq!(decoded.len(), frames.len());
        for (frame, (id, header, parts)) in decoded.iter().zip(&frames) {
            prop_assert_eq!(frame.head.id, *id);
            prop_assert_eq!(&frame.header[..], &header[..]);
            prop_assert_eq!(&frame.payload[..], &parts.concat()[..]);
            prop_assert!(frame.payload.is_empty() || (frame.payload.as_ptr() as usize).is_multiple_of(BLOCK_BYTES));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(input: Vec<u8>, step in 1usize..64) {
        let _ = decode_all(&input, step, Bounds::NODE);
        let _ = decode_all(&input, step, Bounds::UNAUTHENTICATED);
    }

    /// A valid prefix in front reaches the deeper states; a wrong checksum must stop before a payload
    /// buffer is made.
    #[test]
    fn damaged_prefixes_allocate_nothing_large(
        mut prefix in prop::array::uniform32(any::<u8>()),
        rest in prop::collection::vec(any::<u8>(), 0..2000),
    ) {
        (prefix[0], prefix[1], prefix[2], prefix[3]) = (FRAME_VERSION, FrameKind::Request as u8, 1 + prefix[2] % 6, 0);
        (prefix[18], prefix[19], prefix[23]) = (0, 0, 0);
        let mut decoder = Decoder::new(Bounds::NODE, BufferPool::new());
        let mut input = &[&prefix[..], &rest].concat()[..];
        let result = decoder.decode(&mut input);
        prop_assert!(!matches!(decoder.stage, Stage::Payload { .. }), "made a payload buffer: {:?}", result);
        if let Stage::Header { header, .. } = &decoder.stage {
            prop_assert!(header.capacity() <= HEADER_BYTES_AT_ONCE.max(2 * rest.len()));
        }
    }
}

#[test]
fn a_trace_context_travels_before_the_header() {
    let context = Context { trace: 0x0102 << 112 | 3, span: 4 };
    let bytes = bytes_of(&request(1, b"header", vec![Bytes::from_static(b"data")]).traced(Some(context)));
    assert_eq!((bytes[3], bytes[16], &bytes[32..34], bytes[47], bytes[55]), (1, 30, &[1, 2][..], 3, 4));
    let [frame] = &decode_all(&bytes, 5, Bounds::NODE).unwrap()[..] else { panic!() };
    assert_eq!((frame.trace, &frame.header[..], &frame.payload[..]), (Some(context), &b"header"[..], &b"data"[..]));
    let full = request(1, &vec![0; HEADER_BYTES_MAX], vec![]).traced(Some(context));
    assert_eq!(decode_all(&bytes_of(&full), 1 << 20, Bounds::NODE).unwrap()[0].trace, None);
    let mut short = bytes_of(&request(1, b"short", vec![]));
    short[3] = FLAG_TRACED;
    let sum = head_sum(short.first_chunk().unwrap(), b"short");
    short[28..32].copy_from_slice(&sum.to_le_bytes());
    assert!(decode_all(&short, 32, Bounds::NODE).is_err());
}
