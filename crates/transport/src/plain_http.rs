//! Answers a plain HTTP request on an HTTPS port with an HTTP error. A TLS alert would give the client nothing to
//! print.

use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// How much of the request is read and discarded: closing with unread bytes resets the connection, and loses the answer.
const DRAIN_BYTES_MAX: u64 = 256 << 10;
/// How long answering and draining may take together.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// Waits for a connection's first bytes, and returns the stream unread unless they begin an HTTP request. The caller
/// bounds that wait, together with the handshake.
///
/// # Errors
/// When the connection fails, and after an HTTP request has been answered with status 400 and `body`.
pub async fn refuse_plain_http(
    mut stream: TcpStream,
    content_type: &'static str,
    body: fn() -> Vec<u8>,
) -> io::Result<TcpStream> {
    let mut first = [0u8; 5];
    stream.peek(&mut first).await?;
    // An HTTP method begins with a capital letter, a TLS handshake with the byte 22.
    if !first[0].is_ascii_uppercase() {
        return Ok(stream);
    }
    let body = body();
    let mut answer = format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: {content_type}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    )
    .into_bytes();
    if first != *b"HEAD " {
        answer.extend(body);
    }
    let _ = tokio::time::timeout(ANSWER_TIME_MAX, answer_and_drain(&mut stream, &answer)).await;
    Err(io::Error::new(io::ErrorKind::InvalidData, "plain HTTP on an HTTPS port"))
}

async fn answer_and_drain(stream: &mut TcpStream, answer: &[u8]) -> io::Result<u64> {
    stream.write_all(answer).await?;
    stream.shutdown().await?;
    let (mut request, mut sink) = (stream.take(DRAIN_BYTES_MAX), tokio::io::sink());
    tokio::io::copy(&mut request, &mut sink).await
}
