//! Measures how long the agent takes to read protected paths, and to check them for changes.
//! Compares each measurement with a baseline, which is the shortest possible time on this machine.
//! Each result is the ratio of a measurement to its baseline from the same run.
//!
//! Run it with `cargo bench -p liftlock-agent --bench protect -- [FILES [MEBIBYTES]]`. The default
//! is 50,000 files with 1,800 MiB in total. The files are created in the folder for temporary files
//! (`TMPDIR`) and removed at the end. All files are in the page cache, so that the disk's speed
//! does not affect the results.

#![expect(clippy::disallowed_methods, reason = "the benchmark measures the machine")]
#![expect(clippy::print_stdout, reason = "the benchmark prints its results")]

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::Layout;
use liftlock_agent_host::trees::{Depth, Kind, Moment, Survey, Tree, Trees};
use liftlock_agent_linux::system::RealTrees;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};

/// The number of files in each folder.
const IN_A_FOLDER: usize = 100;
/// The number of runs for each measurement. The fastest run counts.
const RUNS: usize = 5;

fn main() -> Result<()> {
    let mut numbers = std::env::args().skip(1).filter_map(|argument| argument.parse::<usize>().ok());
    let (files, mebibytes) = (numbers.next().unwrap_or(50_000), numbers.next().unwrap_or(1_800));
    let folder = tempfile::Builder::new().prefix("liftlock-bench-").tempdir()?;
    let root = Utf8Path::from_path(folder.path()).context("the name of the temporary folder is not UTF-8")?;
    let tree = root.join("tree");
    let paths = fill(&tree, files, mebibytes << 20)?;
    let trees = RealTrees::new(Layout { root: root.to_owned(), state_dir: root.join("state") });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let look = |known: Option<Arc<Tree>>| {
        let survey = Survey { path: tree.clone(), depth: Depth::Whole, leave_out: Vec::new(), known };
        Ok(runtime.block_on(trees.survey(survey))?)
    };

    let (mut first, manifest) = (best(|| look(None))?, look(None)?);
    let seen = manifest.entries().filter(|(_, entry)| matches!(entry.kind, Kind::File { .. })).count();
    anyhow::ensure!(seen == files, "the survey found {seen} of {files} files");
    // Alternate the two measurements, so that background load on the machine affects both.
    let mut hashed = Duration::MAX;
    for threads in [1, 2, 4, 8, 16] {
        hashed = hashed.min(best(|| hash_all(&paths, threads))?);
        first = first.min(best(|| look(None))?);
    }
    // A scan rereads every recently changed file, and the test files were just written. Set the
    // first scan's start time far in the future, so that the next scans treat the files as old.
    let known = Arc::new(Tree { began: Moment(i64::MAX, 0), ..manifest });
    let (mut unchanged, mut walked) = (Duration::MAX, Duration::MAX);
    for _ in 0..3 {
        walked = walked.min(best(|| walk(&tree))?);
        unchanged = unchanged.min(best(|| look(Some(Arc::clone(&known))))?);
    }

    let ratio = |one: Duration, other: Duration| one.as_secs_f64() / other.as_secs_f64();
    println!(
        "The benchmark uses {files} files ({mebibytes} MiB), all in the page cache. Each result is the \
        best of several runs."
    );
    println!(
        "The first scan of the files took {:.1?}. As a baseline, hashing them with BLAKE3 in parallel took \
         {:.1?}. The scan took {:.2} times as long (target: at most 1.3).",
        first,
        hashed,
        ratio(first, hashed)
    );
    println!(
        "A later scan of the unchanged files took {:.1?}. As a baseline, calling stat on each file took \
         {:.1?}. The scan took {:.2} times as long (target: at most 2).",
        unchanged,
        walked,
        ratio(unchanged, walked)
    );
    Ok(())
}

fn best<T>(mut run: impl FnMut() -> Result<T>) -> Result<Duration> {
    let mut best = Duration::MAX;
    for _ in 0..RUNS {
        let started = Instant::now();
        run()?;
        best = best.min(started.elapsed());
    }
    Ok(best)
}

/// Creates `files` files of different sizes, with `bytes` bytes in total.
fn fill(tree: &Utf8Path, files: usize, bytes: usize) -> Result<Vec<Utf8PathBuf>> {
    let mean = bytes / files.max(1);
    let mut block = vec![0_u8; 2 * mean + 1];
    let mut state = 1_u32;
    for byte in &mut block {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        *byte = state.to_le_bytes()[3];
    }
    let mut paths = Vec::with_capacity(files);
    for number in 0..files {
        let folder = tree.join(format!("{}", number / IN_A_FOLDER));
        if number % IN_A_FOLDER == 0 {
            std::fs::create_dir_all(&folder)?;
        }
        let path = folder.join(format!("file-{number}"));
        // The files have different sizes, but the sizes in each pair of files add up to `2 * mean`.
        // This keeps the mean size at `mean`.
        let share = mean * (number / 2 % 9 + 1) / 10;
        let size = if number % 2 == 0 { share } else { 2 * mean - share };
        File::create(&path)?.write_all(
            block.get(..size).context("the block of test data is smaller than the file to write")?,
        )?;
        paths.push(path);
    }
    Ok(paths)
}

/// Lists each folder and calls `stat` on each entry. This is the minimum work needed to detect
/// changed files.
fn walk(root: &Utf8Path) -> Result<u64> {
    fn below(folder: &OwnedFd) -> Result<u64> {
        let mut seen = 0;
        for entry in Dir::read_from(folder)? {
            let entry = entry?;
            if matches!(entry.file_name().to_bytes(), b"." | b"..") {
                continue;
            }
            let status = rustix::fs::statat(folder, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)?;
            seen += 1;
            if FileType::from_raw_mode(status.st_mode) == FileType::Directory {
                seen += below(&open(folder, entry.file_name(), OFlags::DIRECTORY)?)?;
            }
        }
        Ok(seen)
    }
    below(&open(rustix::fs::CWD, root.as_str(), OFlags::DIRECTORY)?)
}

fn open(folder: impl AsFd, name: impl rustix::path::Arg, flags: OFlags) -> Result<OwnedFd> {
    Ok(rustix::fs::openat(folder, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

/// Opens, reads and hashes each file, using the given number of threads. This is the benchmark's
/// baseline: the agent's first scan of protected paths cannot do less work.
fn hash_all(paths: &[Utf8PathBuf], threads: usize) -> Result<()> {
    let next = AtomicUsize::new(0);
    let work = || -> Result<()> {
        let mut buffer = vec![0; 128 << 10];
        while let Some(path) = paths.get(next.fetch_add(1, Ordering::Relaxed)) {
            let mut file = File::open(path)?;
            let mut hasher = blake3::Hasher::new();
            loop {
                let length = file.read(&mut buffer)?;
                match buffer.get(..length) {
                    Some(bytes) if !bytes.is_empty() => hasher.update(bytes),
                    _ => break,
                };
            }
            std::hint::black_box(hasher.finalize());
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?)
    })
}
