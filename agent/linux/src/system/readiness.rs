//! Waits in tokio's event loop until a file descriptor is readable. The agent uses this to wait
//! until a process ends or a file changes.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use tokio::io::unix::{AsyncFd, AsyncFdReadyGuard};

/// A descriptor that tokio can wait for.
pub(super) struct Readable(AsyncFd<OwnedFd>);

impl Readable {
    #[expect(unsafe_code, reason = "tokio has no safe function for this type of descriptor")]
    pub(super) fn new(descriptor: OwnedFd) -> io::Result<Self> {
        // SAFETY: an OwnedFd is valid until it is dropped. `descriptor` is never replaced or moved
        // out of the AsyncFd, because the AsyncFd is private to this type and is only ever
        // borrowed.
        Ok(Self(unsafe { AsyncFd::register(descriptor)? }))
    }

    /// Waits until the descriptor is readable. The descriptor of a process becomes readable when
    /// the process has ended.
    pub(super) async fn ready(&self) -> io::Result<AsyncFdReadyGuard<'_, OwnedFd>> {
        self.0.readable().await
    }
}

impl AsFd for Readable {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
