//! Determines a client's address and protocol behind trusted proxies, from `Forwarded` (RFC 7239), `X-Forwarded-For`
//! and `X-Forwarded-Proto`.
//!
//! Each proxy appends the address of its own peer, and a client can write anything before that. So the lists are read
//! from the right, and only as far as proxies named in the configuration have written them.

use http::HeaderMap;
use plinth_iam::policy::{is_in_network, network};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use crate::error::{Code, S3Error, S3Result};

/// An address or a network whose forwarding headers are believed, such as `10.0.0.7` or `2001:db8::/48`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proxy((IpAddr, u32));

impl FromStr for Proxy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match network(text) {
            None => Err("is not an address or a network"),
            Some((_, 0)) => Err("would let every client choose its address"),
            Some(network) => Ok(Proxy(network)),
        }
    }
}

/// Returns whether an address is that of one of the proxies.
pub(crate) fn is_proxy(proxies: &[Proxy], address: IpAddr) -> bool {
    proxies.iter().any(|proxy| is_in_network((address, proxy.0)))
}

/// What proxies say of a request's client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Forwarded {
    pub address: Option<IpAddr>,
    /// Whether the client has reached the first proxy over TLS.
    pub encrypted: Option<bool>,
}

impl Forwarded {
    /// Reads the headers of a request whose connection comes from one of the proxies.
    ///
    /// # Errors
    /// `InvalidRequest` if what a proxy wrote can't be read, or if the two kinds of headers disagree. Most proxies write
    /// one kind and pass the other on from the client, and nothing tells which is which.
    pub fn read(proxies: &[Proxy], headers: &HeaderMap) -> S3Result<Self> {
        let standard = read_standard(proxies, headers).ok_or_else(|| unreadable("Forwarded"))?;
        let custom = read_custom(proxies, headers).ok_or_else(|| unreadable("X-Forwarded-For or X-Forwarded-Proto"))?;
        Ok(Forwarded {
            address: agreed(standard.address, custom.address)?,
            encrypted: agreed(standard.encrypted, custom.encrypted)?,
        })
    }
}

fn unreadable(name: &str) -> S3Error {
    Code::InvalidRequest.with(format!("The header {name} does not name the client's address or protocol."))
}

fn agreed<T: PartialEq>(one: Option<T>, other: Option<T>) -> S3Result<Option<T>> {
    match (one, other) {
        (Some(one), Some(other)) if one != other => {
            Code::InvalidRequest.fail("The headers Forwarded and X-Forwarded-* disagree about the client.")
        }
        (one, other) => Ok(one.or(other)),
    }
}

fn read_standard(proxies: &[Proxy], headers: &HeaderMap) -> Option<Forwarded> {
    let mut found = Forwarded::default();
    for element in elements(headers, "forwarded") {
        let (mut node, mut protocol) = (None, None);
        for pair in from_the_right(element, b';') {
            let (name, value) = std::str::from_utf8(pair).ok()?.split_once('=')?;
            let value = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
            // With an escape, a quoted host name that the client has chosen could end elsewhere than it seems to.
            let is_unclear = value.contains(['"', '\\']);
            let is_repeated = name.eq_ignore_ascii_case("for") && node.replace(value).is_some()
                || name.eq_ignore_ascii_case("proto") && protocol.replace(value).is_some();
            if is_unclear || is_repeated {
                return None;
            }
        }
        if let Some(protocol) = protocol {
            found.encrypted = Some(is_encrypted(protocol.as_bytes())?);
        }
        let Some(node) = node else { break };
        if !is_proxy(proxies, *found.address.insert(address(node.as_bytes())?)) {
            break;
        }
    }
    Some(found)
}

fn read_custom(proxies: &[Proxy], headers: &HeaderMap) -> Option<Forwarded> {
    let (mut found, mut hops) = (Forwarded::default(), 0);
    for node in elements(headers, "x-forwarded-for") {
        hops += 1;
        if !is_proxy(proxies, *found.address.insert(address(node)?)) {
            break;
        }
    }
    // A proxy in the middle either appends its own protocol or passes the first one's on.
    if let Some(protocol) = elements(headers, "x-forwarded-proto").take(hops.max(1)).last() {
        found.encrypted = Some(is_encrypted(protocol)?);
    }
    Some(found)
}

/// Returns the elements of a list in all headers of a name, the last first.
fn elements<'a>(headers: &'a HeaderMap, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
    headers.get_all(name).into_iter().rev().flat_map(|value| from_the_right(value.as_bytes(), b','))
}

/// Splits at the separators outside quotes, the last piece first. A quote that a client has left open changes nothing to
/// its right.
fn from_the_right(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let separates = move |byte: &u8| {
        is_quoted ^= *byte == b'"';
        *byte == separator && !is_quoted
    };
    text.rsplit(separates).map(<[u8]>::trim_ascii).filter(|piece| !piece.is_empty())
}

fn address(node: &[u8]) -> Option<IpAddr> {
    let node = std::str::from_utf8(node).ok()?;
    let bare = node.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(node);
    let address = bare.parse::<IpAddr>().or_else(|_| node.parse().map(|socket: SocketAddr| socket.ip()));
    Some(address.ok()?.to_canonical())
}

fn is_encrypted(protocol: &[u8]) -> Option<bool> {
    let is_https = protocol.eq_ignore_ascii_case(b"https");
    (is_https || protocol.eq_ignore_ascii_case(b"http")).then_some(is_https)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;
    use proptest::prelude::*;

    const FOR: &str = "x-forwarded-for";
    const PROTO: &str = "x-forwarded-proto";

    fn read(lines: &[(&'static str, &str)]) -> Option<(String, Option<bool>)> {
        let proxies = ["10.0.0.0/8", "fd00::1"].map(|text| text.parse::<Proxy>().expect("valid"));
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).expect("a value"));
        }
        let found = Forwarded::read(&proxies, &headers).ok()?;
        Some((found.address.map(|address| address.to_string()).unwrap_or_default(), found.encrypted))
    }

    #[test]
    fn the_client_is_the_last_address_that_is_no_proxy() {
        for (lines, address, encrypted) in [
            (&[][..], "", None),
            (&[(FOR, "192.0.2.1")], "192.0.2.1", None),
            (&[(PROTO, "HTTPS")], "", Some(true)),
            (&[(FOR, "10.9.9.9, 192.0.2.1"), (PROTO, "https, http")], "192.0.2.1", Some(false)),
            (&[(FOR, "x, 192.0.2.1:4711, 10.0.0.2"), (PROTO, "https, http")], "192.0.2.1", Some(true)),
            (&[(FOR, "192.0.2.1"), (FOR, "fd00::1"), (PROTO, "https")], "192.0.2.1", Some(true)),
            (&[(FOR, "10.0.0.3, 10.0.0.2")], "10.0.0.3", None),
            (&[(FOR, "::ffff:192.0.2.1")], "192.0.2.1", None),
            (&[("forwarded", "For=\"[2001:db8::1]:80\";proto=https")], "2001:db8::1", Some(true)),
            (&[("forwarded", "for=192.0.2.1;proto=https, for=\"[fd00::1]\";proto=http")], "192.0.2.1", Some(true)),
            (&[("forwarded", "for=192.0.2.1;host=\"a,for=10.0.0.9;b\"")], "192.0.2.1", None),
            (&[("forwarded", "for=192.0.2.1, proto=http")], "", Some(false)),
            (&[("forwarded", "for=192.0.2.1"), (FOR, "192.0.2.1"), (PROTO, "https")], "192.0.2.1", Some(true)),
        ] {
            assert_eq!(read(lines), Some((address.to_owned(), encrypted)), "{lines:?}");
        }
    }

    #[test]
    fn what_is_unreadable_or_contradicts_itself_is_refused() {
        for lines in [
            &[(FOR, "unknown")][..],
            &[(FOR, "nobody, 10.0.0.2")],
            &[(PROTO, "gopher")],
            &[("forwarded", "for=_hidden")],
            &[("forwarded", "for=192.0.2.1;for=192.0.2.2")],
            &[("forwarded", "for=192.0.2.1;host=\"a\\\",for=192.0.2.2;b=\\\"\"")],
            &[("forwarded", "for=192.0.2.2"), (FOR, "192.0.2.1")],
            &[("forwarded", "proto=http"), (PROTO, "https")],
        ] {
            assert_eq!(read(lines), None, "{lines:?}");
        }
    }

    #[test]
    fn a_proxy_is_an_address_or_a_network_but_not_everybody() {
        for bad in ["", "proxy.example.com", "10.0.0.0/33", "10.0.0.1:80", "0.0.0.0/0", "::/0"] {
            assert!(bad.parse::<Proxy>().is_err(), "{bad}");
        }
        let proxies = ["10.0.0.0/24".parse().expect("valid")];
        assert!(is_proxy(&proxies, "::ffff:10.0.0.255".parse().expect("valid")));
        assert!(!is_proxy(&proxies, "10.0.1.0".parse().expect("valid")));
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn nothing_that_a_client_writes_in_front_counts(forged in "(for=|proto=https|10\\.0\\.0\\.1|[\",; \\\\é]){0,12}") {
            let wanted = Some(("192.0.2.1".to_owned(), Some(false)));
            prop_assert_eq!(&read(&[("forwarded", &format!("{forged}, for=192.0.2.1;proto=http"))]), &wanted);
            let lines = [(FOR, &*format!("{forged}, 192.0.2.1")), (PROTO, &*format!("{forged}, http"))];
            prop_assert_eq!(&read(&lines), &wanted);
        }
    }
}
