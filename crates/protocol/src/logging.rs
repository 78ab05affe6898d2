//! Where a bucket's access log goes (S3 User Guide, "Logging requests with server access logging").

use crate::{numbered, record};

record! {
    /// The document of the kind `Logging`.
    #[derive(PartialOrd, Ord)]
    pub struct Logging {
        /// A bucket of the same owner.
        1 => bucket: String,
        2 => prefix: String,
        /// Absent: `Simple`, without saying so.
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
        /// The same, and it was named.
        ByDeliveryTime = 3,
        /// In folders by the day of the requests.
        ByEventTime = 4,
    }
}
