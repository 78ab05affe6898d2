//! A minimal codec of the FUSE protocol (version 7.31, `linux/fuse.h`), enough to mount one file of a fixed size.

use super::drive::Operation;

const WRITE_BYTES_MAX: u32 = 1 << 20;

/// Holds any request.
pub(super) const REQUEST_BYTES_MAX: usize = WRITE_BYTES_MAX as usize + 4096;

const HEADER_BYTES: usize = 40;

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const SETATTR: u32 = 4;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
/// Sent when a descriptor is closed. It asks for no durability.
const FLUSH: u32 = 25;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const DESTROY: u32 = 38;
const BATCH_FORGET: u32 = 42;

/// ASYNC_READ, BIG_WRITES, ASYNC_DIO and MAX_PAGES. Not WRITEBACK_CACHE.
const INIT_FLAGS: u32 = 1 | 1 << 5 | 1 << 15 | 1 << 22;

/// FOPEN_DIRECT_IO: no page cache between the loop device and the drive.
const OPEN_FLAGS: u32 = 1;

#[derive(Debug, PartialEq)]
pub(super) enum Call {
    /// For the drive.
    Operation(Operation),
    /// Answered by these bytes, or by an error number.
    Answer(Result<Vec<u8>, i32>),
}

/// Returns the id of a request and what it asks of a file of `file_bytes`, or `None` if it takes no answer.
pub(super) fn decode(request: &[u8], file_bytes: u64) -> Option<(u64, Call)> {
    let (opcode, id) = (u32::from_ne_bytes(field(request, 4)?), u64::from_ne_bytes(field(request, 8)?));
    let body = request.get(HEADER_BYTES..)?;
    let answer = match opcode {
        FORGET | BATCH_FORGET | INTERRUPT => return None,
        READ | WRITE => match transfer(opcode, body) {
            Some(operation) => return Some((id, Call::Operation(operation))),
            None => Err(libc::EINVAL),
        },
        FSYNC => return Some((id, Call::Operation(Operation::Flush))),
        INIT => {
            let flags = field(body, 12).map_or(0, u32::from_ne_bytes) & INIT_FLAGS;
            // Requests in the background, and how many of them mean congestion; later, pages of a request.
            let (background, pages) = ([256u16, 256].map(u16::to_ne_bytes).concat(), 256u16.to_ne_bytes().to_vec());
            Ok([words(&[7, 31, 0, flags]), background, words(&[WRITE_BYTES_MAX, 1]), pages, vec![0; 34]].concat())
        }
        GETATTR | SETATTR => {
            // Valid for an hour; inode, size, blocks, three times; their nanoseconds, mode, links, owner, block size.
            let wide = [3600, 0, 1, file_bytes, file_bytes / 512, 0, 0, 0].map(u64::to_ne_bytes).concat();
            Ok([wide, words(&[0, 0, 0, libc::S_IFREG | 0o600, 1, 0, 0, 0, 4096, 0])].concat())
        }
        OPEN => Ok(words(&[0, 0, OPEN_FLAGS, 0])),
        STATFS => Ok([vec![0; 40], words(&[4096, 255, 4096]), vec![0; 28]].concat()),
        RELEASE | FLUSH | DESTROY => Ok(Vec::new()),
        // Also FALLOCATE, so the file system writes its zeros itself, through the cache.
        _ => Err(libc::ENOSYS),
    };
    Some((id, Call::Answer(answer)))
}

fn transfer(opcode: u32, body: &[u8]) -> Option<Operation> {
    let (offset, length) = (u64::from_ne_bytes(field(body, 8)?), u32::from_ne_bytes(field(body, 16)?) as usize);
    match opcode {
        READ => Some(Operation::Read { offset, length }),
        _ => Some(Operation::Write { offset, data: body.get(40..40 + length)?.to_vec() }),
    }
}

/// Returns the answer to a write of `length` bytes.
pub(super) fn written(length: usize) -> Vec<u8> {
    words(&[length as u32, 0])
}

/// Returns the header that goes before an answer.
pub(super) fn header(id: u64, answer: &Result<Vec<u8>, i32>) -> Vec<u8> {
    let (length, error) = answer.as_ref().map_or_else(|error| (0, -error), |body| (body.len() as u32, 0));
    [words(&[16 + length, error.cast_unsigned()]), id.to_ne_bytes().to_vec()].concat()
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(opcode: u32, body: &[u8]) -> Option<Call> {
        let request = [words(&[0, opcode]), 9u64.to_ne_bytes().to_vec(), vec![0; 24], body.to_vec()].concat();
        decode(&request, 1 << 30).inspect(|(id, _)| assert_eq!(*id, 9)).map(|(_, call)| call)
    }

    #[test]
    fn only_fsync_flushes_the_drive() {
        let flushing = (0..64).filter(|opcode| call(*opcode, &[0; 64]) == Some(Call::Operation(Operation::Flush)));
        assert_eq!(flushing.collect::<Vec<_>>(), [FSYNC]);
    }

    #[test]
    fn answers_have_the_sizes_of_the_kernels_structures() {
        for (opcode, bytes) in [(INIT, 64), (GETATTR, 104), (OPEN, 16), (STATFS, 80)] {
            assert!(matches!(call(opcode, &[0; 64]), Some(Call::Answer(Ok(body))) if body.len() == bytes), "{opcode}");
        }
    }

    #[test]
    fn a_write_carries_its_offset_and_all_its_bytes() {
        let body = [[0, 8192].map(u64::to_ne_bytes).concat(), words(&[3, 0, 0, 0, 0, 0]), vec![1, 2, 3]].concat();
        assert_eq!(call(WRITE, &body), Some(Call::Operation(Operation::Write { offset: 8192, data: vec![1, 2, 3] })));
        assert_eq!(call(WRITE, &body[..42]), Some(Call::Answer(Err(libc::EINVAL))));
    }
}
