//! Runs the fuzz targets on the golden files' bytes, on random mutations of them, and on inputs that once found a bug.

use crate::mutate;
use crate::samples;
use plinth_protocol::fuzz::{meta_message, storage_report, stripe_reference};
use plinth_protocol::meta::Reply;
use plinth_protocol::wire::{Wire, WireError};

const BODIES: [fn(&[u8]); 3] = [stripe_reference, storage_report, meta_message];

fn corpus() -> Vec<Vec<u8>> {
    let folder = std::env::var("CARGO_MANIFEST_DIR").expect("cargo tells its tests") + "/../../tests/format";
    let files = ["protocol_fragment.hex", "protocol_messages.hex"];
    let texts = files.map(|name| std::fs::read_to_string(format!("{folder}/{name}")).unwrap());
    texts.iter().flat_map(|text| samples::read_hex(text)).map(|(_, bytes)| bytes).collect()
}

#[test]
fn changed_messages_never_panic() {
    let corpus = corpus();
    assert!(corpus.len() > 100);
    for sample in &corpus {
        BODIES.iter().for_each(|body| body(sample));
    }
    mutate::each_change(&corpus, 400, |bytes| BODIES.iter().for_each(|body| body(bytes)));
}

#[test]
fn a_million_nested_answers_are_refused() {
    // Outcome 9 of a reply (72) holds another outcome.
    let nested = [&[72][..], &vec![9; 1 << 20]].concat();
    assert_eq!(Reply::decode(&nested), Err(WireError::Malformed("values nested too deeply")));
    // No other tag may overflow the stack either.
    for tag in 0..32u8 {
        meta_message(&[&[2, 72][..], &vec![tag; 1 << 20]].concat());
        meta_message(&[&[72][..], &vec![tag; 1 << 20]].concat());
    }
}
