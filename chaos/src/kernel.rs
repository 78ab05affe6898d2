//! The system calls that the standard library lacks, each behind a safe function.

use libc::{c_int, c_ulong};
use std::ffi::CString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often another process may take the free loop device first.
const LOOP_ATTEMPTS_MAX: usize = 256;

/// An ioctl's number, and the bytes that the kernel reads or writes at its argument.
struct Ioctl(&'static str, libc::Ioctl, usize);

const EXTENTS_PER_CALL: usize = 64;

const EXT4_IOC_SHUTDOWN: Ioctl = Ioctl("EXT4_IOC_SHUTDOWN", 0x8004_587d, 4);
const FS_IOC_FIEMAP: Ioctl = Ioctl("FS_IOC_FIEMAP", 0xc020_660b, 32 + 56 * EXTENTS_PER_CALL);
const LOOP_CONFIGURE: Ioctl = Ioctl("LOOP_CONFIGURE", 0x4c0a, 304);
const LOOP_CTL_GET_FREE: Ioctl = Ioctl("LOOP_CTL_GET_FREE", 0x4c82, 0);
const TUNSETIFF: Ioctl = Ioctl("TUNSETIFF", 0x4004_54ca, 40);

fn ioctl(file: &File, Ioctl(name, number, bytes): Ioctl, argument: &mut [u8]) -> io::Result<c_int> {
    assert_eq!(argument.len(), bytes);
    // SAFETY: the kernel touches at most `bytes` bytes for each of the requests above, and keeps no pointer.
    checked(name, unsafe { libc::ioctl(file.as_raw_fd(), number, argument.as_mut_ptr()) })
}

fn checked(what: &str, result: c_int) -> io::Result<c_int> {
    if result >= 0 {
        return Ok(result);
    }
    let error = io::Error::last_os_error();
    Err(io::Error::new(error.kind(), format!("{what}: {error}")))
}

fn c_path(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

pub(crate) fn is_root() -> bool {
    // SAFETY: it has no arguments and can't fail.
    unsafe { libc::geteuid() == 0 }
}

/// Sends a signal to one process. That it has ended is no error.
pub(crate) fn signal(process: u32, signal: c_int) -> io::Result<()> {
    // Zero and negative numbers would name groups of processes.
    let process = i32::try_from(process).ok().filter(|id| *id > 1).ok_or(io::ErrorKind::InvalidInput)?;
    // SAFETY: it takes integers only.
    signalled(unsafe { libc::kill(process, signal) })
}

/// Sends SIGSTOP to one thread. That it has ended is no error.
pub(crate) fn stop_thread(process: u32, thread: u32) -> io::Result<()> {
    // SAFETY: it takes integers only, and refuses those that name no single thread.
    signalled(unsafe { libc::syscall(libc::SYS_tgkill, process, thread, libc::SIGSTOP) } as c_int)
}

fn signalled(result: c_int) -> io::Result<()> {
    let has_ended = result < 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH);
    if has_ended { Ok(()) } else { checked("kill", result).map(drop) }
}

pub(crate) fn mount(source: &Path, target: &Path, kind: &str, flags: c_ulong, options: &str) -> io::Result<()> {
    let what = format!("mount {}", target.display());
    let (source, target) = (c_path(source)?, c_path(target)?);
    let (kind, options) = (CString::new(kind)?, CString::new(options)?);
    // SAFETY: the four strings end with a zero and outlive the call.
    let result =
        unsafe { libc::mount(source.as_ptr(), target.as_ptr(), kind.as_ptr(), flags, options.as_ptr().cast()) };
    checked(&what, result).map(drop)
}

pub(crate) fn unmount(target: &Path, flags: c_int) -> io::Result<()> {
    let (what, target) = (format!("unmount {}", target.display()), c_path(target)?);
    // SAFETY: the string ends with a zero and outlives the call.
    checked(&what, unsafe { libc::umount2(target.as_ptr(), flags | libc::UMOUNT_NOFOLLOW) }).map(drop)
}

/// Moves the calling thread into a new network namespace, which lives as long as it is mounted on the file `path`.
pub(crate) fn new_network_namespace(path: &Path) -> io::Result<()> {
    // SAFETY: it takes an integer only, and this flag concerns no memory and no descriptor.
    checked("unshare", unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
    mount(Path::new("/proc/thread-self/ns/net"), path, "none", libc::MS_BIND, "")
}

/// Moves the calling thread. It fails for a file that is no network namespace.
pub(crate) fn enter_network_namespace(namespace: &File) -> io::Result<()> {
    // SAFETY: it takes integers only, and this flag concerns no memory and no descriptor.
    checked("setns", unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) }).map(drop)
}

/// Makes a TUN device in the thread's namespace. It does not block, and goes away with the file.
pub(crate) fn new_tun(name: &str) -> io::Result<File> {
    let device = OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    let mut request = [0; TUNSETIFF.2];
    request[..libc::IFNAMSIZ - 1][..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());
    ioctl(&device, TUNSETIFF, &mut request)?;
    Ok(device)
}

/// Returns when the file can be read, after `timeout`, or earlier.
pub(crate) fn wait_readable(file: &File, timeout: Duration) {
    let mut poll = libc::pollfd { fd: file.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let timeout = libc::timespec { tv_sec: timeout.as_secs() as _, tv_nsec: timeout.subsec_nanos().into() };
    // SAFETY: both pointers are to one live value each, and the signal mask may be null.
    unsafe { libc::ppoll(&raw mut poll, 1, &raw const timeout, std::ptr::null()) };
}

/// Attaches a loop device with direct I/O. It detaches itself when the returned file and all mounts are gone.
pub(crate) fn attach_loop(backing: &File) -> io::Result<(PathBuf, File)> {
    const AUTOCLEAR_AND_DIRECT_IO: u32 = 4 | 16;
    let control = File::open("/dev/loop-control")?;
    let mut config = [0; LOOP_CONFIGURE.2];
    config[..4].copy_from_slice(&backing.as_raw_fd().to_ne_bytes());
    config[4..8].copy_from_slice(&512u32.to_ne_bytes());
    config[60..64].copy_from_slice(&AUTOCLEAR_AND_DIRECT_IO.to_ne_bytes());
    for _ in 0..LOOP_ATTEMPTS_MAX {
        let name = format!("loop{}", ioctl(&control, LOOP_CTL_GET_FREE, &mut [])?);
        let path = Path::new("/dev").join(&name);
        let device = OpenOptions::new().read(true).write(true).open(&path)?;
        match ioctl(&device, LOOP_CONFIGURE, &mut config) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => continue,
            result => result?,
        };
        // Without either, the drive would not see writes and flushes as the file system sends them.
        for (setting, wanted) in [("loop/dio", "1"), ("queue/write_cache", "write back")] {
            if fs::read_to_string(format!("/sys/block/{name}/{setting}"))?.trim() != wanted {
                return Err(io::Error::other(format!("{name}: {setting} is not `{wanted}`")));
            }
        }
        return Ok((path, device));
    }
    Err(io::Error::other("no loop device is free"))
}

/// Stops the ext4 file system that holds `file` at once. Neither data nor the journal is written.
pub(crate) fn shut_down_without_flush(file: &File) -> io::Result<()> {
    const NO_LOG_FLUSH: u32 = 2;
    ioctl(file, EXT4_IOC_SHUTDOWN, &mut NO_LOG_FLUSH.to_ne_bytes()).map(drop)
}

/// Returns where the blocks of a file lie on its device, in bytes. Blocks that have no place yet are left out.
pub(crate) fn extents(file: &File) -> io::Result<Vec<Range<u64>>> {
    const PLACE_UNKNOWN: u32 = 2;
    let (mut regions, mut from) = (Vec::new(), 0u64);
    loop {
        let mut map = [0; FS_IOC_FIEMAP.2];
        map[..8].copy_from_slice(&from.to_ne_bytes());
        map[8..16].copy_from_slice(&(u64::MAX - from).to_ne_bytes());
        map[24..28].copy_from_slice(&(EXTENTS_PER_CALL as u32).to_ne_bytes());
        ioctl(file, FS_IOC_FIEMAP, &mut map)?;
        let count = u32::from_ne_bytes([map[20], map[21], map[22], map[23]]) as usize;
        for extent in map[32..].chunks(56).take(count) {
            let [logical, physical, length] = [0, 1, 2].map(|field| u64::from_ne_bytes(extent.as_chunks().0[field]));
            if u32::from_ne_bytes(extent.as_chunks().0[10]) & PLACE_UNKNOWN == 0 {
                regions.push(physical..physical + length);
            }
            from = logical + length;
        }
        if count < EXTENTS_PER_CALL {
            return Ok(regions);
        }
    }
}
