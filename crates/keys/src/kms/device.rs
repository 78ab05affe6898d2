//! Runs KMS providers whose calls block. Each has its own thread, so a provider that hangs delays only its own callers.

use bytes::Bytes;
use plinth_iam::keys::BoxFuture;
use plinth_iam::kms::{Kms, KmsError, SecretKey};
use tokio::sync::{mpsc, oneshot};

/// Calls that wait for the thread; more wait for a place.
const CALLS_QUEUED_MAX: usize = 256;

/// What [`Kms`] does, by calls that block.
pub(super) trait Device: Send + 'static {
    fn create(&mut self, name: &str) -> Result<(), KmsError>;
    fn wrap(&mut self, name: &str, key: &SecretKey) -> Result<Bytes, KmsError>;
    fn unwrap_key(&mut self, name: &str, wrapped: &[u8]) -> Result<SecretKey, KmsError>;
    fn destroy(&mut self, name: &str) -> Result<(), KmsError>;
}

type Work = Box<dyn FnOnce(&mut dyn Device) + Send>;

struct Thread(mpsc::Sender<Work>);

/// Starts the thread of a device.
pub(super) fn start(device: impl Device) -> Result<Box<dyn Kms>, KmsError> {
    let (sender, mut calls) = mpsc::channel::<Work>(CALLS_QUEUED_MAX);
    let serve = move || {
        // Never dropped: the process is about to end, and a module must not be called while its exit handlers run.
        let mut device = std::mem::ManuallyDrop::new(device);
        while let Some(work) = calls.blocking_recv() {
            work(&mut *device);
        }
    };
    let started = std::thread::Builder::new().name("kms".into()).spawn(serve);
    started.map_err(|error| KmsError::Unavailable(format!("its thread does not start: {error}")))?;
    Ok(Box::new(Thread(sender)))
}

impl Thread {
    fn call<'a, T: Send + 'static>(
        &'a self,
        name: &'a str,
        work: impl FnOnce(&mut dyn Device, &str) -> Result<T, KmsError> + Send + 'static,
    ) -> BoxFuture<'a, Result<T, KmsError>> {
        Box::pin(async move {
            let (name, (sender, answer)) = (name.to_owned(), oneshot::channel());
            let work = move |device: &mut dyn Device| {
                // After a hang, nobody waits for most of the queue any more.
                if !sender.is_closed() {
                    let _ = sender.send(work(device, &name));
                }
            };
            let _ = self.0.send(Box::new(work)).await;
            answer.await.unwrap_or_else(|_| Err(KmsError::Unavailable("its thread has ended".into())))
        })
    }
}

impl Kms for Thread {
    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), KmsError>> {
        self.call(name, |device, name| device.create(name))
    }

    fn wrap<'a>(&'a self, name: &'a str, key: &'a SecretKey) -> BoxFuture<'a, Result<Bytes, KmsError>> {
        let key = key.clone();
        self.call(name, move |device, name| device.wrap(name, &key))
    }

    fn unwrap_key<'a>(&'a self, name: &'a str, wrapped: &'a [u8]) -> BoxFuture<'a, Result<SecretKey, KmsError>> {
        let wrapped = wrapped.to_vec();
        self.call(name, move |device, name| device.unwrap_key(name, &wrapped))
    }

    fn destroy<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), KmsError>> {
        self.call(name, |device, name| device.destroy(name))
    }
}
