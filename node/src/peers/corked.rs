//! Joins the HTTP/2 frames of a call into one write.
//!
//! hyper hands the headers of a request, its body and the end of its stream to the connection one by one, and the
//! connection flushes each. Every write costs a system call on both nodes, and wakes the receiver.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// Larger writes are not delayed.
const BUFFER_BYTES: usize = 8 << 10;

/// A connection whose flush first yields to the other tasks, for as long as they add to its buffer. It uses no timer,
/// so an idle node adds no latency.
pub(super) struct Corked<T> {
    inner: BufWriter<T>,
    /// The buffered bytes at the last yield.
    seen_bytes: usize,
}

impl<T: AsyncWrite> Corked<T> {
    pub(super) fn new(inner: T) -> Self {
        Corked { inner: BufWriter::with_capacity(BUFFER_BYTES, inner), seen_bytes: 0 }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Corked<T> {
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let buffered_bytes = self.inner.buffer().len();
        if buffered_bytes > self.seen_bytes {
            self.seen_bytes = buffered_bytes;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let flushed = ready!(Pin::new(&mut self.inner).poll_flush(context));
        self.seen_bytes = 0;
        Poll::Ready(flushed)
    }

    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for Corked<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[test]
    fn a_flush_waits_only_while_the_buffer_grows() {
        let mut connection = Corked::new(Vec::new());
        for frame in ["headers ", "body ", "end"] {
            connection.write_all(frame.as_bytes()).now_or_never().unwrap().unwrap();
            assert!(connection.flush().now_or_never().is_none());
            assert_eq!(connection.inner.get_ref(), b"");
        }
        connection.flush().now_or_never().unwrap().unwrap();
        assert_eq!(connection.inner.get_ref(), b"headers body end");
    }

    #[tokio::test]
    async fn a_flush_completes_without_other_tasks() {
        let mut connection = Corked::new(Vec::new());
        let mut written = Vec::new();
        for len in [1, BUFFER_BYTES - 1, 2, 3 * BUFFER_BYTES, 0] {
            let bytes = vec![len as u8; len];
            connection.write_all(&bytes).await.unwrap();
            connection.flush().await.unwrap();
            written.extend(bytes);
            assert_eq!(*connection.inner.get_ref(), written);
        }
    }
}
