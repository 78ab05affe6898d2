//! Measures the time that a gateway needs for a signing key that it has not cached.
//!
//! `cargo run --release -p plinth-iam --example signing_keys`
// A measurement reads the clock.
#![allow(clippy::disallowed_methods)]

use plinth_iam::Credential;
use plinth_iam::keys::{DerivedKeys, Service};
use plinth_iam::secret::{self, WrappingKey};
use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

/// Prints the best of many short rounds: other work on the machine only adds.
fn measure<T>(what: &str, work: impl Fn() -> T) {
    let round = |_| {
        let began = Instant::now();
        (0..100).for_each(|_| drop(black_box(work())));
        began.elapsed() / 100
    };
    println!("{what}: {:?}", (0..300).map(round).min().unwrap_or_default());
}

fn main() {
    let (kek, fresh) = (WrappingKey::new(1, &secret::draw::<32>()), secret::draw_access_key());
    let wrapped = kek.wrap(&fresh.secret).expect("the key has 256 bits");
    let credential = Arc::new(Credential::new(&fresh.id, fresh.secret, "root"));
    let get = |keys: &DerivedKeys| keys.get(&credential, "name", "20261225", "us-east-1", Service::S3);
    let known = DerivedKeys::default();
    measure("unwrap a secret", || secret::unwrap(kek.expose(), &wrapped));
    measure("derive a signing key", || get(&DerivedKeys::default()));
    measure("find a derived key", || get(&known));
}
