//! The configuration of a bucket's access log (S3 User Guide, "Logging requests with server access logging").

use crate::{numbered, record};

record! {
    /// The document of the kind `Logging`.
    #[derive(PartialOrd, Ord)]
    pub struct Logging {
        /// A bucket of the same owner.
        1 => bucket: String,
        2 => prefix: String,
        /// Absent: the client named no format, which means `Simple`.
        3 => keys: Option<LogKeys>,
    }
}

numbered! {
    /// How log objects are named.
    pub enum LogKeys {
        /// By the time of delivery.
        Simple = 1,
        /// In folders by account, region, bucket and day of delivery; the date source was not named.
        Partitioned = 2,
        /// As `Partitioned`, with the date source named explicitly.
        ByDeliveryTime = 3,
        /// In folders by the day of the requests.
        ByEventTime = 4,
    }
}
