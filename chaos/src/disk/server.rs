//! The process that serves one drive: to the kernel over FUSE, and to the tool over a Unix socket.
//!
//! It gets the FUSE connection as its standard input and the listening socket as its standard output, so both work
//! before it has started. It ends with the connection.

use super::drive::{Drive, Medium, Operation, Rule, Survivors};
use super::fuse::{self, Call};
use crate::footprint::{self, absent_is_fine};
use crate::kernel;
use rustix::fs::FallocateFlags;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

const CONTROL_TIMEOUT: Duration = Duration::from_secs(60);
const CONTROL_BYTES_MAX: u64 = 16 << 20;

/// Runs of zeros from this size on take no room in the image. Plinth fills new segments with zeros.
const HOLE_BYTES_MIN: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Inject(Rule),
    Heal,
    /// Answered by the counters.
    Counters,
    /// Answered by the counters.
    BeginToFail,
    /// Answered by the loss.
    Cut(Survivors, u64),
}

/// Mounts a FUSE file on `device`, and starts the process that serves it from `image`.
pub(super) fn start(program: &Path, folder: &Path, device: &Path, image: &Path) -> io::Result<()> {
    let listener = with_socket_path(folder, |path| {
        absent_is_fine(fs::remove_file(path))?;
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map(|()| listener)
    })?;
    let log = OpenOptions::new().create(true).append(true).open(folder.join("server.log"))?;
    let connection = OpenOptions::new().read(true).write(true).open("/dev/fuse")?;
    let options = format!("fd={},rootmode=100000,user_id=0,group_id=0", connection.as_raw_fd());
    kernel::mount(Path::new("plinth-chaos"), device, footprint::FUSE_TYPE, libc::MS_NOSUID | libc::MS_NODEV, &options)?;
    // In a group of its own: Ctrl-Z must not stop a disk. This process keeps no copy of the connection.
    let mut server = Command::new(program);
    server.arg(footprint::DISK_ARGUMENT).arg(image).process_group(0);
    footprint::start(server.stdin(connection).stdout(OwnedFd::from(listener)).stderr(log))
}

pub(super) fn ask<T: DeserializeOwned>(folder: &Path, request: &Request) -> io::Result<T> {
    let mut stream = with_socket_path(folder, |path| UnixStream::connect(path))
        .map_err(|error| footprint::failed(format!("{} has no power: {error}", folder.display())))?;
    stream.set_read_timeout(Some(CONTROL_TIMEOUT))?;
    stream.write_all(&serde_json::to_vec(request)?)?;
    stream.shutdown(Shutdown::Write)?;
    receive::<Result<T, String>>(&stream)?.map_err(footprint::failed)
}

fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    let mut message = Vec::new();
    stream.take(CONTROL_BYTES_MAX).read_to_end(&mut message)?;
    Ok(serde_json::from_slice(&message)?)
}

/// The path of a socket has at most 107 bytes, which that of the folder may exceed.
fn with_socket_path<T>(folder: &Path, work: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let folder = File::open(folder)?;
    work(Path::new(&format!("/proc/self/fd/{}/control", folder.as_raw_fd())))
}

/// The image is never synced: the host's page cache counts as the medium, since the host keeps its power.
impl Medium for File {
    fn load(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn store(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let is_hole = data.len() >= HOLE_BYTES_MIN && data.chunks(4096).all(|part| *part == [0; 4096][..part.len()]);
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if is_hole && rustix::fs::fallocate(&*self, punch, offset, data.len() as u64).is_ok() {
            return Ok(());
        }
        self.write_all_at(data, offset).inspect_err(|error| eprintln!("the image can't be written: {error}"))
    }
}

struct State {
    drive: Drive<File>,
    /// By time and id. The queue of the loop device bounds it.
    delayed: BTreeMap<(Duration, u64), Operation>,
}

struct Server {
    connection: File,
    origin: Instant,
    state: Mutex<State>,
    delayed_changed: Condvar,
}

/// The server's process.
pub(crate) fn serve(image: &Path) -> io::Result<()> {
    // If one thread ended alone, requests would wait for ever. The end of the process fails them.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::abort();
    }));
    let image = OpenOptions::new().read(true).write(true).open(image)?;
    let bytes = image.metadata()?.len();
    let listener = UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    let server = Arc::new(Server {
        connection: io::stdin().as_fd().try_clone_to_owned()?.into(),
        origin: Instant::now(),
        state: Mutex::new(State { drive: Drive::new(image, bytes), delayed: BTreeMap::new() }),
        delayed_changed: Condvar::new(),
    });
    let (timer, control) = (server.clone(), server.clone());
    std::thread::Builder::new().name("delays".into()).spawn(move || timer.complete_delayed())?;
    std::thread::Builder::new().name("control".into()).spawn(move || {
        // A tool that was killed in the middle of a request is no reason to stop.
        listener.incoming().flatten().for_each(|stream| drop(control.control(&stream)));
    })?;
    let mut buffer = vec![0; fuse::REQUEST_BYTES_MAX];
    loop {
        match (&server.connection).read(&mut buffer) {
            Ok(length) => server.handle(&buffer[..length], bytes),
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINTR | libc::ENOENT)) => {}
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENODEV | libc::ECONNABORTED)) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

impl Server {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }

    fn handle(&self, request: &[u8], file_bytes: u64) {
        match fuse::decode(request, file_bytes) {
            None => {}
            Some((id, Call::Answer(answer))) => self.answer(id, &answer),
            Some((id, Call::Operation(operation))) => {
                let (mut state, now) = (self.state(), self.origin.elapsed());
                let delay = state.drive.delay(now, &operation);
                if delay.is_zero() {
                    self.complete(&mut state, id, operation);
                } else {
                    state.delayed.insert((now + delay, id), operation);
                    self.delayed_changed.notify_one();
                }
            }
        }
    }

    fn complete(&self, state: &mut State, id: u64, operation: Operation) {
        let written = if let Operation::Write { data, .. } = &operation { Some(data.len()) } else { None };
        let result = state.drive.handle(self.origin.elapsed(), operation);
        self.answer(id, &result.map(|read| written.map_or(read, fuse::written)).map_err(|_| libc::EIO));
    }

    fn answer(&self, id: u64, answer: &Result<Vec<u8>, i32>) {
        let (header, body) = (fuse::header(id, answer), answer.as_deref().unwrap_or_default());
        // It fails if the request or the connection is gone, and then nobody waits.
        let _ = (&self.connection).write_vectored(&[IoSlice::new(&header), IoSlice::new(body)]);
    }

    fn complete_delayed(&self) {
        let mut state = self.state();
        loop {
            let now = self.origin.elapsed();
            match state.delayed.first_entry() {
                Some(first) if first.key().0 <= now => {
                    let ((_, id), operation) = first.remove_entry();
                    self.complete(&mut state, id, operation);
                }
                first => {
                    let wait = first.map_or(Duration::from_secs(3600), |first| first.key().0 - now);
                    state = self.delayed_changed.wait_timeout(state, wait).expect("a panic ends the process").0;
                }
            }
        }
    }

    fn control(&self, mut stream: &UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(CONTROL_TIMEOUT))?;
        let request = receive(stream)?;
        let ends_delays = !matches!(request, Request::Inject(_) | Request::Counters);
        let (mut state, now) = (self.state(), self.origin.elapsed());
        let answer = match request {
            Request::Inject(rule) => {
                state.drive.inject(now, rule);
                Ok(serde_json::Value::Null)
            }
            Request::Heal => {
                state.drive.heal();
                Ok(serde_json::Value::Null)
            }
            Request::Counters => Ok(serde_json::json!(state.drive.counters())),
            Request::BeginToFail => {
                state.drive.begin_to_fail(now);
                Ok(serde_json::json!(state.drive.counters()))
            }
            Request::Cut(survivors, seed) => state.drive.cut(survivors, seed).map(|loss| serde_json::json!(loss)),
        };
        if ends_delays {
            for ((_, id), operation) in std::mem::take(&mut state.delayed) {
                self.complete(&mut state, id, operation);
            }
        }
        drop(state);
        stream.write_all(&serde_json::to_vec(&answer.map_err(|error| error.to_string()))?)
    }
}
