//! Serves GET requests of HTTP/1 whose URL exceeds the 64 KiB that the `http` crate can represent.
//!
//! Grafana sends the queries of Loki and Tempo by GET, and one variable can add thousands of values. The query string of such
//! a request is taken out of its request line before the HTTP library reads it, and the handler gets it as the form of a POST.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Method};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::parameters::FORM_TYPE;

const LINE_START: &[u8] = b"GET /";

/// The HTTP library accepts every request line up to this length.
const PLAIN_LINE_BYTES_MAX: usize = u16::MAX as usize;
/// Has room for a query of the default `query.query_length_max` with its usual escapes.
const LINE_BYTES_MAX: usize = 384 << 10;
/// The end of a line that is too long is kept, because it has the HTTP version.
const LINE_END_BYTES: usize = 16;
const READ_BYTES: usize = 8 << 10;

/// The endpoints whose path is one of `APIS`, and then starts with one of `CALLS`, treat a POST like a GET. For any other
/// endpoint, a POST could change something.
const APIS: [&str; 4] = ["/api/v1/", "/prometheus/api/v1/", "/loki/api/v1/", "/tempo/api/"];
const CALLS: [&str; 11] = [
    "query",
    "format_query",
    "parse_query",
    "label",
    "series",
    "detected_",
    "index/",
    "patterns",
    "search",
    "v2/search",
    "metrics/query",
];

#[derive(Debug, Error, PartialEq, Eq)]
#[error(
    "the URL is too long: send the parameters by POST as application/x-www-form-urlencoded, or shorten them; in Grafana, \
     give the variable the custom all value `.+`"
)]
pub(super) struct UrlTooLong;

/// What a connection's reader and its service share.
#[derive(Default)]
pub(super) struct LongUrls {
    /// Whether the next byte starts a request. Nothing else may be changed: a body can resemble a request.
    expects_request: AtomicBool,
    removed: Mutex<Option<RemovedQuery>>,
}

struct RemovedQuery {
    path: Bytes,
    /// `None` if the line was too long.
    query: Option<Bytes>,
}

impl LongUrls {
    /// Declares that the connection is new, or that its previous request of HTTP/1 was received completely.
    pub(super) fn expect_request(&self) {
        self.expects_request.store(true, Ordering::Relaxed);
    }

    /// Gives a new request the query string that was removed from it, if any. Returns the size of its parameters.
    pub(super) fn restore(&self, request: &mut Request) -> Result<usize, UrlTooLong> {
        // A pipelined request can begin without a read.
        self.expects_request.store(false, Ordering::Relaxed);
        let Some(RemovedQuery { path, query }) = self.removed.lock().take() else {
            return Ok(request.uri().query().map_or(0, str::len));
        };
        let is_same = request.method() == Method::GET && request.uri().path().as_bytes() == &path[..];
        let call = APIS.iter().find_map(|api| request.uri().path().strip_prefix(api));
        let takes_form = call.is_some_and(|call| CALLS.iter().any(|start| call.starts_with(start)));
        let query =
            query.filter(|_| is_same && takes_form && request.body().is_end_stream()).ok_or(UrlTooLong)?;
        let bytes = query.len();
        *request.method_mut() = Method::POST;
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(FORM_TYPE));
        request.headers_mut().insert(CONTENT_LENGTH, bytes.into());
        *request.body_mut() = Body::from(query);
        Ok(bytes)
    }

    /// Removes the query string from the request line at the start of `received`, if the line is long.
    fn shorten(&self, received: Bytes) -> Bytes {
        let end = received.iter().position(|byte| *byte == b'\n');
        let Some(line) = end.filter(|end| *end > PLAIN_LINE_BYTES_MAX).map(|end| &received[..end]) else {
            return received;
        };
        let mark = line.iter().position(|byte| *byte == b'?');
        let space = line.iter().rposition(|byte| *byte == b' ');
        let Some((mark, space)) = mark.zip(space).filter(|(mark, space)| mark < space) else {
            return received;
        };
        let path = received.slice(LINE_START.len() - 1..mark);
        let query = (line.len() <= LINE_BYTES_MAX).then(|| received.slice(mark + 1..space));
        *self.removed.lock() = Some(RemovedQuery { path, query });
        [&received[..mark], &received[space..]].concat().into()
    }
}

/// A connection whose long request lines are shortened.
pub(super) struct ShortenedConnection<C> {
    conn: C,
    urls: Arc<LongUrls>,
    /// The start of a request line that may be long.
    line: Vec<u8>,
    /// Received bytes that the reader has yet to get.
    unread: Bytes,
}

impl<C: AsyncRead + Unpin> ShortenedConnection<C> {
    pub(super) fn new(conn: C, urls: Arc<LongUrls>) -> Self {
        ShortenedConnection { conn, urls, line: Vec::new(), unread: Bytes::new() }
    }

    /// Reads up to the end of [`Self::line`], and moves the result to [`Self::unread`].
    fn poll_line(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut chunk = [0; READ_BYTES];
        loop {
            let mut read = ReadBuf::new(&mut chunk);
            ready!(Pin::new(&mut self.conn).poll_read(cx, &mut read))?;
            if self.line.len() > LINE_BYTES_MAX + LINE_END_BYTES {
                self.line.drain(LINE_BYTES_MAX..self.line.len() - LINE_END_BYTES);
            }
            self.line.extend_from_slice(read.filled());
            if read.filled().is_empty() || read.filled().contains(&b'\n') {
                self.end_line();
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn end_line(&mut self) {
        self.unread = self.urls.shorten(std::mem::take(&mut self.line).into());
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for ShortenedConnection<C> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.line.is_empty() && this.unread.is_empty() {
            let start = buf.filled().len();
            ready!(Pin::new(&mut this.conn).poll_read(cx, buf))?;
            let read = &buf.filled()[start..];
            let may_be_long = this.urls.expects_request.swap(false, Ordering::Relaxed)
                && read.starts_with(LINE_START)
                && !read[..read.len().min(PLAIN_LINE_BYTES_MAX)].contains(&b'\n');
            if !may_be_long {
                return Poll::Ready(Ok(()));
            }
            this.line.extend_from_slice(read);
            buf.set_filled(start);
            if this.line.contains(&b'\n') {
                this.end_line();
            }
        }
        if !this.line.is_empty() {
            ready!(this.poll_line(cx))?;
        }
        let length = this.unread.len().min(buf.remaining());
        buf.put_slice(&this.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for ShortenedConnection<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.conn).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.conn).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.conn.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use tokio::io::AsyncReadExt;

    use super::*;

    fn head(path: &str, query: &str) -> String {
        format!("GET {path}{query} HTTP/1.1\r\nhost: localhost\r\n\r\n")
    }

    /// Returns what the HTTP library gets of `sent` if it reads `read_bytes` at a time.
    async fn receive(urls: &Arc<LongUrls>, sent: &str, read_bytes: usize) -> String {
        let mut conn = ShortenedConnection::new(sent.as_bytes(), urls.clone());
        let mut received = Vec::new();
        let mut chunk = vec![0; read_bytes];
        loop {
            match conn.read(&mut chunk).await.unwrap() {
                0 => return String::from_utf8(received).unwrap(),
                length => received.extend_from_slice(&chunk[..length]),
            }
        }
    }

    #[tokio::test]
    async fn only_a_long_query_of_a_query_api_becomes_a_form() {
        for read_bytes in [24, 8192, 1 << 20] {
            for (path, length, is_served) in [
                ("/loki/api/v1/query_range", 70_000, true),
                ("/tempo/api/v2/search/tags", 300_000, true),
                ("/loki/api/v1/query_range", 500_000, false),
                ("/loki/api/v1/delete", 70_000, false),
                ("/api/v1/admin/tsdb/delete_series", 70_000, false),
            ] {
                let urls = Arc::new(LongUrls::default());
                urls.expect_request();
                let query = format!("q={}", "a".repeat(length));
                assert_eq!(
                    receive(&urls, &head(path, &format!("?{query}")), read_bytes).await,
                    head(path, "")
                );
                let mut request = http::Request::get(path).body(Body::empty()).unwrap();
                assert_eq!(urls.restore(&mut request).ok(), is_served.then_some(query.len()), "{path}");
                assert_eq!(request.method() == Method::POST, is_served);
                let form = to_bytes(request.into_body(), usize::MAX).await.unwrap();
                assert!(!is_served || &form[..] == query.as_bytes());
            }
        }
    }

    #[tokio::test]
    async fn short_lines_and_bodies_stay_unchanged() {
        let long = head("/api/v1/query", &format!("?q={}", "a".repeat(70_000)));
        let short = head("/api/v1/query", &format!("?q={}", "a".repeat(60_000)));
        let cases = [(short.as_str(), true), (&long[..69_000], true), (long.as_str(), false)];
        for (sent, starts_request) in cases {
            let urls = Arc::new(LongUrls::default());
            if starts_request {
                urls.expect_request();
            }
            assert!(receive(&urls, sent, 24).await == sent);
            assert!(urls.removed.lock().is_none());
        }
    }
}
