//! Traces all threads of a child process with ptrace, and records their changes to the files below
//! a folder.

#![expect(unsafe_code, reason = "ptrace returns a union")]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use nix::libc::{self, c_long};
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, raise};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::disk::{Call, Recording};

/// Returns the path of the acknowledgement file, which is next to the traced `folder`. The traced
/// process uses this file to report which data it has stored durably.
pub fn acknowledgements(folder: &Path) -> PathBuf {
    folder.with_extension("acknowledged")
}

/// Suspends the calling process until [`record`] starts to trace it. The child process must call
/// this function before it changes any file.
pub fn wait_to_be_followed() -> Result<()> {
    ptrace::traceme()?;
    raise(Signal::SIGSTOP)?;
    Ok(())
}

/// Runs a child process until it exits, and records its changes to the files in `folder`. The child
/// must call [`wait_to_be_followed`], so that it can be traced.
pub fn record(command: &mut Command, folder: &Path) -> Result<Recording> {
    let child = command.spawn().context("cannot start the child process")?;
    let process = Pid::from_raw(child.id().cast_signed());
    let mut tracer = Tracer { folder: folder.to_owned(), ..Tracer::default() };
    let mut known = BTreeSet::new();
    loop {
        // Wait only for children of this thread, because other tests have children too.
        let flags = WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD;
        let (thread, signal) = match waitpid(None, Some(flags))? {
            WaitStatus::Exited(thread, code) if thread == process => {
                ensure!(code == 0, "the child ended with status {code}");
                return Ok(tracer.recording);
            }
            WaitStatus::Signaled(thread, signal, _) if thread == process => bail!("the child got {signal}"),
            WaitStatus::Exited(..) | WaitStatus::Signaled(..) => continue,
            // ptrace reports a new thread by stopping it with SIGSTOP. At this first stop, set the
            // thread's ptrace options.
            WaitStatus::Stopped(thread, Signal::SIGSTOP) if known.insert(thread) => {
                let options = Options::PTRACE_O_TRACECLONE
                    | Options::PTRACE_O_TRACESYSGOOD
                    | Options::PTRACE_O_EXITKILL;
                ptrace::setoptions(thread, options)?;
                (thread, None)
            }
            WaitStatus::Stopped(thread, signal) => (thread, Some(signal)),
            WaitStatus::PtraceSyscall(thread) => {
                let call = ptrace::syscall_info(thread)?;
                if call.op == libc::PTRACE_SYSCALL_INFO_ENTRY {
                    // SAFETY: the kernel fills the union's field `entry` if `op` is
                    // `PTRACE_SYSCALL_INFO_ENTRY`.
                    let entry = unsafe { call.u.entry };
                    if let Some(entered) = tracer.enter(thread, entry.nr, entry.args)?
                        && let Some(result) = alone(thread)?
                    {
                        tracer.leave(thread, entered, result)?;
                    }
                }
                (thread, None)
            }
            WaitStatus::PtraceEvent(thread, ..) => (thread, None),
            other => bail!("the child stopped for an unexpected reason: {other:?}"),
        };
        ptrace::syscall(thread, signal)?;
    }
}

/// Waits until `thread` has finished its system call, and returns the call's result. Returns `None`
/// if the call failed. No other call is recorded during the wait, so that the recorded calls have a
/// definite order.
fn alone(thread: Pid) -> Result<Option<i64>> {
    ptrace::syscall(thread, None)?;
    match waitpid(thread, Some(WaitPidFlag::__WALL))? {
        WaitStatus::PtraceSyscall(_) => {}
        other => bail!("the child stopped unexpectedly during a system call: {other:?}"),
    }
    let call = ptrace::syscall_info(thread)?;
    ensure!(call.op == libc::PTRACE_SYSCALL_INFO_EXIT, "a system call did not end");
    // SAFETY: `op` says that the kernel has filled this part of the union.
    let exit = unsafe { call.u.exit };
    Ok((exit.is_error == 0).then_some(exit.sval))
}

/// A system call in progress that may change a file or folder.
enum Entered {
    /// Opens a file, and creates or truncates it.
    Open {
        path: PathBuf,
        is_new: bool,
    },
    /// Writes to a file at `offset`. If `offset` is `None`, writes at the file's current position.
    Write {
        descriptor: u64,
        offset: Option<u64>,
    },
    Truncate {
        descriptor: u64,
        length: u64,
    },
    Sync {
        descriptor: u64,
    },
    /// A system call that creates, renames or removes a file or folder. It is recorded only if it
    /// succeeds.
    Names(Call),
}

#[derive(Default)]
struct Tracer {
    folder: PathBuf,
    recording: Recording,
    /// Maps the inode of each file to the file's number in the recording.
    files: BTreeMap<u64, u64>,
    last_file: u64,
}

impl Tracer {
    fn enter(&self, thread: Pid, number: u64, args: [u64; 6]) -> Result<Option<Entered>> {
        let number = c_long::try_from(number)?;
        let at = |folder: u64, path: u64| path_at(thread, folder, path);
        Ok(match number {
            libc::SYS_openat => self.open(at(args[0], args[1])?, args[2]),
            libc::SYS_openat2 => {
                let flags = word(thread, args[2])?;
                self.open(at(args[0], args[1])?, flags)
            }
            libc::SYS_write | libc::SYS_writev | libc::SYS_sendfile => {
                Some(Entered::Write { descriptor: args[0], offset: None })
            }
            libc::SYS_copy_file_range => {
                ensure!(args[3] == 0, "cannot record copy_file_range with an offset");
                Some(Entered::Write { descriptor: args[2], offset: None })
            }
            libc::SYS_pwrite64 | libc::SYS_pwritev | libc::SYS_pwritev2 => {
                Some(Entered::Write { descriptor: args[0], offset: Some(args[3]) })
            }
            libc::SYS_ftruncate => Some(Entered::Truncate { descriptor: args[0], length: args[1] }),
            libc::SYS_fsync | libc::SYS_fdatasync => Some(Entered::Sync { descriptor: args[0] }),
            libc::SYS_mkdirat => self.names(Call::MakeFolder, &at(args[0], args[1])?),
            libc::SYS_unlinkat => self.names(Call::Remove, &at(args[0], args[1])?),
            libc::SYS_renameat | libc::SYS_renameat2 => {
                self.renames(&at(args[0], args[1])?, &at(args[2], args[3])?)
            }
            libc::SYS_linkat | libc::SYS_symlinkat => bail!("cannot record a call that creates a link"),
            number => self.enter_old(thread, number, args)?,
        })
    }

    /// Handles a traced thread's entry into a legacy system call, such as `open` or `rename`. Newer
    /// processor architectures do not have these calls.
    #[cfg(target_arch = "x86_64")]
    fn enter_old(&self, thread: Pid, number: c_long, args: [u64; 6]) -> Result<Option<Entered>> {
        let here = |path: u64| path_at(thread, HERE, path);
        Ok(match number {
            libc::SYS_open => self.open(here(args[0])?, args[1]),
            libc::SYS_mkdir => self.names(Call::MakeFolder, &here(args[0])?),
            libc::SYS_unlink | libc::SYS_rmdir => self.names(Call::Remove, &here(args[0])?),
            libc::SYS_rename => self.renames(&here(args[0])?, &here(args[1])?),
            libc::SYS_link | libc::SYS_symlink => bail!("cannot record a call that creates a link"),
            _ => None,
        })
    }

    #[cfg(not(target_arch = "x86_64"))]
    fn enter_old(&self, _: Pid, _: c_long, _: [u64; 6]) -> Result<Option<Entered>> {
        Ok(None)
    }

    fn open(&self, path: PathBuf, flags: u64) -> Option<Entered> {
        self.relative(&path)?;
        let has = |flag: libc::c_int| flags & u64::from(flag.cast_unsigned()) != 0;
        let is_new = path.symlink_metadata().is_err();
        has(if is_new { libc::O_CREAT } else { libc::O_TRUNC }).then_some(Entered::Open { path, is_new })
    }

    fn names(&self, call: impl FnOnce(PathBuf) -> Call, path: &Path) -> Option<Entered> {
        Some(Entered::Names(call(self.relative(path)?)))
    }

    fn renames(&self, from: &Path, to: &Path) -> Option<Entered> {
        Some(Entered::Names(Call::Rename { from: self.relative(from)?, to: self.relative(to)? }))
    }

    fn relative(&self, path: &Path) -> Option<PathBuf> {
        path.strip_prefix(&self.folder).ok().map(Path::to_owned)
    }

    fn leave(&mut self, thread: Pid, entered: Entered, result: i64) -> Result<()> {
        let call = match entered {
            Entered::Names(call) => Some(call),
            Entered::Open { path, is_new } => {
                let inode = fs::symlink_metadata(&path)?.ino();
                if is_new {
                    self.last_file += 1;
                    self.files.insert(inode, self.last_file);
                    let path = self.relative(&path).unwrap_or_default();
                    Some(Call::Create { file: self.last_file, path })
                } else {
                    self.files.get(&inode).map(|file| Call::Truncate { file: *file, length: 0 })
                }
            }
            Entered::Write { descriptor, offset } => self.written(thread, descriptor, offset, result)?,
            Entered::Truncate { descriptor, length } => match self.open_file(thread, descriptor) {
                Some(OpenFile { file: Some(file), .. }) => Some(Call::Truncate { file, length }),
                _ => None,
            },
            Entered::Sync { descriptor } => self.synced(thread, descriptor),
        };
        self.recording.calls.extend(call);
        Ok(())
    }

    fn written(
        &self,
        thread: Pid,
        descriptor: u64,
        offset: Option<u64>,
        result: i64,
    ) -> Result<Option<Call>> {
        let Some(open) = self.open_file(thread, descriptor) else { return Ok(None) };
        let mut bytes = vec![0; usize::try_from(result)?];
        let offset = match offset {
            Some(offset) => offset,
            None => position(thread, descriptor)?
                .checked_sub(bytes.len() as u64)
                .context("a program wrote before the start of a file")?,
        };
        File::open(&open.link)?.read_exact_at(&mut bytes, offset)?;
        Ok(Some(match open.file {
            Some(file) => Call::Write { file, offset, bytes },
            None => Call::Acknowledge(String::from_utf8_lossy(&bytes).trim().to_owned()),
        }))
    }

    fn synced(&self, thread: Pid, descriptor: u64) -> Option<Call> {
        let link = descriptor_link(thread, descriptor);
        let path = self.relative(&fs::read_link(&link).ok()?)?;
        let status = fs::metadata(&link).ok()?;
        if status.is_dir() {
            return Some(Call::SyncFolder(path));
        }
        self.files.get(&status.ino()).map(|file| Call::SyncFile(*file))
    }

    /// Returns the file that `descriptor` refers to, if it is a recorded file or the
    /// [`acknowledgements`] file. Otherwise returns `None`.
    fn open_file(&self, thread: Pid, descriptor: u64) -> Option<OpenFile> {
        let link = descriptor_link(thread, descriptor);
        let path = fs::read_link(&link).ok()?;
        if path == acknowledgements(&self.folder) {
            return Some(OpenFile { link, file: None });
        }
        self.relative(&path)?;
        let file = self.files.get(&fs::metadata(&link).ok()?.ino()).copied()?;
        Some(OpenFile { link, file: Some(file) })
    }
}

fn descriptor_link(thread: Pid, descriptor: u64) -> PathBuf {
    format!("/proc/{thread}/fd/{descriptor}").into()
}

struct OpenFile {
    link: PathBuf,
    /// The file's number in the trace. `None` for the [`acknowledgements`] file, where the traced
    /// process reports its durable writes.
    file: Option<u64>,
}

/// `AT_FDCWD` (the current directory), as it appears in the argument of a system call.
const HERE: u64 = libc::AT_FDCWD.cast_unsigned() as u64;

/// Returns the full path that a system call such as `openat` refers to. Such a system call takes
/// two arguments for the path: a folder's descriptor, and a path relative to that folder.
fn path_at(thread: Pid, folder: u64, path: u64) -> Result<PathBuf> {
    let path = text(thread, path)?;
    if path.is_absolute() {
        return Ok(past_links(&path));
    }
    let folder = if folder & 0xffff_ffff == HERE {
        fs::read_link(format!("/proc/{thread}/cwd"))
    } else {
        fs::read_link(descriptor_link(thread, folder))
    };
    Ok(past_links(&folder?.join(path)))
}

/// Resolves the symbolic links in a path, except in its last component. The path may contain
/// folders that do not exist yet, because another thread may create them before the traced system
/// call runs.
fn past_links(path: &Path) -> PathBuf {
    let there = path.ancestors().skip(1).find_map(|above| Some((above, above.canonicalize().ok()?)));
    match there.and_then(|(above, folder)| Some(folder.join(path.strip_prefix(above).ok()?))) {
        Some(path) => path,
        None => path.to_owned(),
    }
}

/// Reads a path from the child's memory.
fn text(thread: Pid, address: u64) -> Result<PathBuf> {
    let memory = File::open(format!("/proc/{thread}/mem"))?;
    let mut text = Vec::new();
    let mut buffer = [0; 64];
    loop {
        let length = memory.read_at(&mut buffer, address + text.len() as u64)?;
        ensure!(length > 0, "the child's memory ends in the middle of a path");
        let found = buffer.get(..length).unwrap_or_default();
        let end = found.iter().position(|byte| *byte == 0);
        text.extend_from_slice(found.get(..end.unwrap_or(length)).unwrap_or_default());
        if end.is_some() {
            return Ok(PathBuf::from(OsString::from_vec(text)));
        }
    }
}

/// Reads a number from the child's memory.
fn word(thread: Pid, address: u64) -> Result<u64> {
    let mut bytes = [0; 8];
    File::open(format!("/proc/{thread}/mem"))?.read_exact_at(&mut bytes, address)?;
    Ok(u64::from_ne_bytes(bytes))
}

/// The position at which the next read or write in an open file starts.
fn position(thread: Pid, descriptor: u64) -> Result<u64> {
    let info = fs::read_to_string(format!("/proc/{thread}/fdinfo/{descriptor}"))?;
    let position = info.lines().find_map(|line| line.strip_prefix("pos:"));
    Ok(position.context("no position in fdinfo")?.trim().parse()?)
}
