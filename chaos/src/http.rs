//! A blocking HTTP/1.1 client that never repeats a request, and tells whether a request can have arrived.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

const CONNECT_WITHIN: Duration = Duration::from_secs(2);
const HEAD_BYTES_MAX: u64 = 64 << 10;
const HEADERS_MAX: usize = 64;
const BODY_BYTES_MAX: u64 = 256 << 20;

/// A whole answer.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// With names in lower case.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// One connection, kept for several requests.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
}

/// Connects to `HOST:PORT`. `silence_max` is how long a read or a write may then make no progress.
pub(crate) fn connect(address: &str, silence_max: Duration) -> io::Result<TcpStream> {
    let socket = address.to_socket_addrs()?.next().ok_or(ErrorKind::AddrNotAvailable)?;
    let stream = TcpStream::connect_timeout(&socket, CONNECT_WITHIN)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(silence_max))?;
    stream.set_write_timeout(Some(silence_max))?;
    Ok(stream)
}

impl Connection {
    pub(crate) fn open(address: &str, silence_max: Duration) -> io::Result<Connection> {
        Ok(Connection { stream: BufReader::new(connect(address, silence_max)?) })
    }

    /// Whether the server has neither closed the connection nor sent anything unasked.
    pub(crate) fn is_usable(&self) -> bool {
        let stream = self.stream.get_ref();
        let is_silent = stream.set_nonblocking(true).is_ok()
            && stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        stream.set_nonblocking(false).is_ok() && is_silent && self.stream.buffer().is_empty()
    }

    /// Sends a request and reads its answer. After an error the request may have arrived.
    pub(crate) fn exchange(&mut self, head: &str, body: &[u8]) -> io::Result<Answer> {
        let stream = self.stream.get_mut();
        let sent = stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body));
        match sent {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Err(error),
            // A server that refuses a request may close before it has read the body.
            _ => read_answer(&mut self.stream, head.starts_with("HEAD ")),
        }
        .map_err(|error| if error.kind() == ErrorKind::WouldBlock { ErrorKind::TimedOut.into() } else { error })
    }
}

/// Gets a page that needs no credentials.
pub(crate) fn get(address: &str, path: &str, silence_max: Duration) -> io::Result<Answer> {
    let head = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    Connection::open(address, silence_max)?.exchange(&head, &[])
}

fn invalid(problem: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem.to_string())
}

fn read_line(from: &mut impl BufRead, to: &mut Vec<u8>) -> io::Result<usize> {
    let room = HEAD_BYTES_MAX.saturating_sub(to.len() as u64);
    let count = from.take(room).read_until(b'\n', to)?;
    if count == 0 || !to.ends_with(b"\n") {
        return Err(io::Error::new(ErrorKind::UnexpectedEof, "the connection ended without an answer"));
    }
    Ok(count)
}

fn read_exactly(from: &mut impl BufRead, bytes: u64, to: &mut Vec<u8>) -> io::Result<()> {
    if bytes > BODY_BYTES_MAX - to.len() as u64 {
        return Err(invalid("the body is too large"));
    }
    if from.take(bytes).read_to_end(to)? as u64 != bytes {
        return Err(io::Error::new(ErrorKind::UnexpectedEof, "the body was cut short"));
    }
    Ok(())
}

/// Reads one answer. A body that is cut short is an error, never a shorter body.
pub(crate) fn read_answer(from: &mut impl BufRead, is_to_head: bool) -> io::Result<Answer> {
    let mut head = Vec::new();
    while read_line(from, &mut head)? > 2 {}
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Response::new(&mut headers);
    parsed.parse(&head).map_err(invalid)?;
    let pair = |header: &httparse::Header| (header.name.to_lowercase(), String::from_utf8_lossy(header.value).into());
    let status = parsed.code.ok_or_else(|| invalid("the answer has no status"))?;
    let mut answer = Answer { status, headers: parsed.headers.iter().map(pair).collect(), body: Vec::new() };
    if is_to_head || status == 204 {
        return Ok(answer);
    }
    if answer.header("transfer-encoding") != Some("chunked") {
        let length = answer.header("content-length").and_then(|length| length.parse().ok());
        read_exactly(from, length.ok_or_else(|| invalid("the answer has no length"))?, &mut answer.body)?;
        return Ok(answer);
    }
    loop {
        let mut line = Vec::new();
        read_line(from, &mut line)?;
        let length = u64::from_str_radix(String::from_utf8_lossy(&line).trim(), 16).map_err(invalid)?;
        read_exactly(from, length, &mut answer.body)?;
        read_line(from, &mut line)?;
        if length == 0 {
            return Ok(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &[u8] = b"HTTP/1.1 200 OK\r\nETag: \"a\"\r\nContent-Length: 5\r\n\r\nhello";
    const CHUNKED: &[u8] = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n";

    #[test]
    fn an_answer_is_whole_or_an_error_wherever_it_is_cut() {
        for bytes in [PLAIN, CHUNKED] {
            assert_eq!(read_answer(&mut &bytes[..], false).unwrap().body, b"hello");
            for length in 0..bytes.len() {
                assert!(read_answer(&mut &bytes[..length], false).is_err(), "cut at {length}");
            }
        }
    }

    #[test]
    fn the_answer_to_head_has_a_length_and_no_body() {
        let answer = read_answer(&mut &PLAIN[..PLAIN.len() - 5], true).unwrap();
        assert_eq!((answer.header("content-length"), answer.header("etag")), (Some("5"), Some("\"a\"")));
    }
}
