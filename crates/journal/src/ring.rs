//! Makes an io_uring instance, and explains why the system refuses one.

// The settings of the kernel are read only to word an error.
#![allow(clippy::disallowed_methods)]

use crate::error::JournalError;
use io_uring::IoUring;

/// The settings of the system that can stand in the way of io_uring.
struct System {
    release: String,
    /// The sysctl `kernel.io_uring_disabled`, which Linux has since 6.6.
    disabled: String,
    has_seccomp_filter: bool,
}

/// Checks that this process can use io_uring as disks and Raft logs do.
pub fn try_io_uring() -> Result<(), JournalError> {
    make(1).map(drop)
}

pub(crate) fn make(entries: u32) -> Result<IoUring, JournalError> {
    let ring = IoUring::builder().setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().build(entries);
    ring.map_err(|source| {
        let what = format!("io_uring is not available{}", System::read().cause(source.raw_os_error()));
        JournalError::Folder { what, source }
    })
}

impl System {
    fn read() -> System {
        let text = |file| std::fs::read_to_string(file).unwrap_or_default().trim().to_owned();
        System {
            release: text("/proc/sys/kernel/osrelease"),
            disabled: text("/proc/sys/kernel/io_uring_disabled"),
            has_seccomp_filter: text("/proc/self/status").contains("Seccomp:\t2"),
        }
    }

    /// Returns the likely cause of an error of `io_uring_setup`, as the end of a sentence.
    fn cause(&self, errno: Option<i32>) -> String {
        let System { release, disabled, has_seccomp_filter } = self;
        match errno {
            Some(libc::EPERM) if matches!(&**disabled, "1" | "2") => {
                format!(", because the sysctl kernel.io_uring_disabled is {disabled} instead of 0")
            }
            Some(libc::EPERM | libc::ENOSYS) if *has_seccomp_filter => {
                ", because a seccomp filter forbids it, as those of Docker and Podman do by default".into()
            }
            Some(libc::EPERM | libc::EACCES) => ", because SELinux, AppArmor or a seccomp filter forbids it".into(),
            Some(libc::ENOSYS | libc::EINVAL) => {
                format!(" in Linux {release}; Plinth needs 6.1 or later, built with CONFIG_IO_URING")
            }
            Some(libc::ENOMEM) => ", because memory, or the limit of locked memory (ulimit -l), is used up".into(),
            _ => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_sysctl_seccomp_or_the_kernel() {
        let cases = [
            (libc::EPERM, "2", true, "kernel.io_uring_disabled is 2"),
            (libc::EPERM, "0", true, "seccomp filter forbids it, as those of Docker"),
            (libc::ENOSYS, "", true, "seccomp filter forbids it, as those of Docker"),
            (libc::EACCES, "0", false, "SELinux"),
            (libc::ENOSYS, "", false, "Linux 5.15.0; Plinth needs 6.1"),
            (libc::EINVAL, "", true, "Linux 5.15.0; Plinth needs 6.1"),
        ];
        for (errno, disabled, has_seccomp_filter, named) in cases {
            let system = System { release: "5.15.0".into(), disabled: disabled.into(), has_seccomp_filter };
            let cause = system.cause(Some(errno));
            assert!(cause.contains(named), "{errno}: {cause}");
        }
    }
}
