//! Makes answers of the key manager's documents. Rust allows that only in the crate that defines the trait.

use plinth_keys::certificate::ShredCertificate;
use plinth_keys::erasure::{Erasure, ErasureCertificate};

crate::kinds!(ShredCertificate, Erasure, ErasureCertificate);
