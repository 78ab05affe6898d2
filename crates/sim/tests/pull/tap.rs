//! A backup agent's network link for tests: it counts bytes, and alters fragments as a compromised storage node would.

use plinth_protocol::frame::{FRAME_BYTES, write_trailer};
use plinth_protocol::storage::{StorageAction, StorageRequest};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FragmentId, Method};
use plinth_transport::{BoxFuture, Call, Link, Peer, Reply};
use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

#[derive(Default)]
pub struct Tap {
    bytes: AtomicU64,
    altered: AtomicU64,
    /// The reads that have been altered, if each is only once.
    once: Mutex<Option<HashSet<FragmentId>>>,
}

struct Tapped(Arc<Tap>, Arc<dyn Link>);

impl Tap {
    pub fn around(self: &Arc<Self>, link: Arc<dyn Link>) -> Arc<dyn Link> {
        Arc::new(Tapped(self.clone(), link))
    }

    /// Returns the bytes of all requests and answers so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// From now on, the fragments with these indexes are altered, and have right checksums.
    pub fn alter(&self, indexes: &[u8]) {
        self.altered.store(indexes.iter().map(|index| 1 << index).sum(), Ordering::Relaxed);
    }

    /// From now on, a fragment is right when it is read again.
    pub fn relent(&self) {
        *self.once.lock().unwrap() = Some(HashSet::new());
    }
}

impl Link for Tapped {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(async move {
            let (method, header) = (call.method, call.header.clone());
            let mut reply = self.1.call(peer, call).await?;
            self.0.bytes.fetch_add((header.len() + reply.header.len() + reply.payload.len()) as u64, Ordering::Relaxed);
            if method == Method::Storage
                && let StorageAction::Read(read) = StorageRequest::decode(&header).unwrap().action
                && self.0.altered.load(Ordering::Relaxed) >> read.fragment.index & 1 == 1
                && self.0.once.lock().unwrap().as_mut().is_none_or(|seen| seen.insert(read.fragment))
            {
                let mut frames = reply.payload.to_vec();
                for (frame, number) in frames.chunks_mut(FRAME_BYTES).zip(read.first..) {
                    frame[usize::from(read.fragment.index)] ^= 1;
                    write_trailer(frame, read.fragment, number);
                }
                reply.payload = frames.into();
            }
            Ok(reply)
        })
    }
}
