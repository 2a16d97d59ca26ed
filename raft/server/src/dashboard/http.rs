//! The subset of HTTP that the dashboard needs: no request bodies and no keep-alive.

use bytes::Bytes;

/// The maximum request size, including headers. Browsers send less than 1,000 bytes.
pub(super) const REQUEST_BYTES_MAX: usize = 8 << 10;

/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 64;

/// A parsed HTTP request.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Request {
    /// The path, without the query string.
    pub(super) path: String,
    /// The `Host` header: the name or address that the browser used to reach this server. HTTP/1.0 may omit it.
    pub(super) host: Option<String>,
    pub(super) method: Method,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Method {
    Get,
    /// Only the headers of the response are sent.
    Head,
    /// Only probes support this. It is HAProxy's default for health checks.
    Options,
}

/// An HTTP response.
pub(super) struct Response {
    pub(super) status: &'static str,
    pub(super) content_type: &'static str,
    /// Additional header lines, each with its line ending.
    pub(super) headers: String,
    pub(super) body: Bytes,
}

impl Response {
    pub(super) fn text(status: &'static str, text: impl Into<Bytes>) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", headers: String::new(), body: text.into() }
    }

    pub(super) fn bad_request(why: &str) -> Self {
        Self::text("400 Bad Request", format!("The request is not valid: {why}.\n"))
    }

    pub(super) fn method_not_allowed() -> Self {
        let rejection = Self::text("405 Method Not Allowed", "Only GET and HEAD requests are supported.\n");
        Self { headers: "Allow: GET, HEAD\r\n".to_owned(), ..rejection }
    }

    pub(super) fn encode(self, is_head: bool) -> Bytes {
        let Self { status, content_type, headers, body } = self;
        // These headers prevent other websites from reading the page or embedding it as a frame or script.
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\nConnection: close\r\n\
             Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nX-Frame-Options: DENY\r\n\
             Cross-Origin-Resource-Policy: same-origin\r\nReferrer-Policy: no-referrer\r\n{headers}\r\n",
            body.len()
        );
        let mut bytes = head.into_bytes();
        if !is_head {
            bytes.extend_from_slice(&body);
        }
        bytes.into()
    }
}

/// Parses a request. Returns `None` if it is not complete yet.
///
/// # Errors
/// Returns the response to send if the request is not valid.
pub(super) fn parse(bytes: &[u8]) -> Result<Option<Request>, Response> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(bytes) {
        Ok(httparse::Status::Complete(_)) => {}
        Ok(httparse::Status::Partial) if bytes.len() < REQUEST_BYTES_MAX => return Ok(None),
        Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            return Err(Response::text("431 Request Header Fields Too Large", "The request is too long.\n"));
        }
        Err(error) => return Err(Response::bad_request(&error.to_string())),
    }
    let method = match request.method {
        Some("GET") => Method::Get,
        Some("HEAD") => Method::Head,
        Some("OPTIONS") => Method::Options,
        _ => return Err(Response::method_not_allowed()),
    };
    let mut hosts = request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host"));
    let host = match (hosts.next().map(|host| str::from_utf8(host.value)), hosts.next()) {
        (Some(Ok(host)), None) => Some(host.trim().to_owned()),
        (Some(Err(_)), None) => return Err(Response::bad_request("its `Host` header is not valid UTF-8")),
        (None, _) if request.version == Some(0) => None,
        _ => return Err(Response::bad_request("it must have exactly one `Host` header")),
    };
    let path = request.path.unwrap_or_default().split('?').next().unwrap_or_default();
    Ok(Some(Request { path: path.to_owned(), host, method }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(request: &[u8]) -> &'static str {
        parse(request).map_or_else(|rejection| rejection.status, |_| "fine")
    }

    #[test]
    fn request_is_parsed_only_when_complete() {
        let request = b"GET /metrics?x=1 HTTP/1.1\r\nhost: localhost:8080\r\nAccept: */*\r\n\r\n";
        for length in 0..request.len() {
            assert_eq!(parse(&request[..length]).ok(), Some(None), "the first {length} bytes");
        }
        let (path, host) = ("/metrics".to_owned(), Some("localhost:8080".to_owned()));
        assert_eq!(parse(request).ok(), Some(Some(Request { path, host, method: Method::Get })));
    }

    #[test]
    fn invalid_requests_get_a_4xx_status() {
        assert_eq!(status(b"POST / HTTP/1.1\r\nHost: a\r\n\r\n"), "405 Method Not Allowed");
        assert_eq!(status(b"GET / HTTP/1.1\r\n\r\n"), "400 Bad Request");
        assert_eq!(status(b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n"), "400 Bad Request");
        assert_eq!(status(b"\x16\x03\x01\x02\x00"), "400 Bad Request", "TLS");
        assert_eq!(status(&[b'a'; REQUEST_BYTES_MAX]), "431 Request Header Fields Too Large");
        let headers = "A: b\r\n".repeat(HEADERS_MAX + 1);
        let request = format!("GET / HTTP/1.1\r\n{headers}\r\n");
        assert_eq!(status(request.as_bytes()), "431 Request Header Fields Too Large");
    }
}
