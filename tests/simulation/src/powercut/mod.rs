//! Tests power cuts. A test first records the system calls with which a program changes the files
//! below a folder. From this recording, the test builds every state in which a power cut may leave
//! the folder. The program must be able to open its files in each of these states.
//!
//! [`trace`] records the system calls of a child process with ptrace, so the program runs unchanged
//! on a real file system. [`disk`] builds the states. Each state contains all data that was synced,
//! and any part of the other data.

pub mod disk;
pub mod trace;

pub use disk::{Recording, State};
pub use trace::record;
