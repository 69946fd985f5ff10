//! Keeps copies of large collections, so that a repeated read transfers only what has changed.
//!
//! What the agent reads decides whether the next node goes down, so a copy is never trusted as it
//! is. Each read first lists one object. Such a list is consistent, so its resource version covers
//! every write that has ended. The read then watches from the copy's version until an event or a
//! bookmark has at least that version. A watch sends its events in order and without gaps, so the
//! copy is then as new as a whole list would be. In every other case, the collection is listed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use tokio::sync::Mutex;

use super::access::{Access, Refusal};
use super::objects::List;
use super::pages::{each_json, parse, query};

/// Up to this many objects, a list is quicker than the wait for a bookmark.
pub(super) const SMALL: usize = 500;

/// The API server sends a bookmark two seconds before a watch's time limit, so this limit gives the
/// earliest one.
const WATCH_S: u32 = 3;

/// How many watches one read may need. An API server that is not asked for a consistent list learns
/// etcd's version only every five seconds.
const WATCHES: u32 = 4;

/// How often a copy catches up between reads. The API server keeps 75 s of events.
const UPKEEP: Duration = Duration::from_secs(30);

/// A copy is dropped after this many rounds of upkeep without a read.
const IDLE_ROUNDS: u32 = 20;

/// The copies of the collections whose objects are kept as `T`, by API path. Each copy is owned by
/// the task of its upkeep.
pub(super) struct Mirrors<T> {
    access: Arc<Access>,
    page: u32,
    kept: Mutex<BTreeMap<String, Weak<Mirror<T>>>>,
    /// Held while a large collection is listed for a copy.
    copying: Mutex<()>,
}

/// Reduces an object's JSON to what is kept.
type Slim<T> = dyn Fn(&str) -> Result<T, Refusal> + Send + Sync;

struct Mirror<T> {
    access: Arc<Access>,
    path: String,
    slim: Box<Slim<T>>,
    /// The number of reads that have begun.
    reads: AtomicU64,
    idle_rounds: AtomicU32,
    content: Mutex<Result<Content<T>, Loss>>,
}

struct Content<T> {
    objects: BTreeMap<String, T>,
    version: u64,
    /// How many reads had begun before the last catch-up. It is good for all of them.
    serves: u64,
}

/// Why a copy is gone.
#[derive(Clone, Copy)]
enum Loss {
    /// A request failed, or events are missing. A new copy may work.
    Broken,
    /// The API server does not confirm versions in time, so a new copy would only delay each read.
    Unconfirmed,
}

#[derive(Deserialize)]
struct Event<'a> {
    r#type: &'a str,
    #[serde(borrow)]
    object: &'a RawValue,
}

#[derive(Deserialize)]
struct Head {
    #[serde(default)]
    metadata: Identity,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Identity {
    namespace: String,
    name: String,
    resource_version: String,
}

impl Identity {
    fn of(json: &str) -> Result<Self, Refusal> {
        parse(json).map(|Head { metadata }| metadata)
    }

    /// These keys have the order of the API server's lists.
    fn key(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

impl<T: Send + 'static> Mirrors<T> {
    /// `page` is the number of objects in the first page of a list.
    pub(super) fn new(access: &Arc<Access>, page: u32) -> Self {
        Self { access: Arc::clone(access), page, kept: Mutex::default(), copying: Mutex::default() }
    }

    /// What `pick` takes from each object at `path`. The result includes every change that was
    /// complete before this call. `slim` must be the same in all calls with this path.
    pub(super) async fn read<R>(
        &self,
        path: &str,
        slim: impl Fn(&str) -> Result<T, Refusal> + Send + Sync + 'static,
        mut pick: impl FnMut(&T) -> Option<R>,
    ) -> Result<Vec<R>, Refusal> {
        // An operator's command reads only once, and may lack the right to watch.
        let mut may_keep = !self.access.is_given();
        let mut turn = None;
        let (version, objects) = loop {
            let known = self.kept.lock().await.get(path).and_then(Weak::upgrade);
            if let Some(mirror) = known {
                turn = None;
                let earlier_reads = mirror.reads.fetch_add(1, SeqCst);
                let mut content = mirror.content.lock().await;
                if content.as_ref().is_ok_and(|content| content.serves <= earlier_reads) {
                    mirror.refresh(&mut content).await;
                }
                match &*content {
                    Ok(content) => {
                        mirror.idle_rounds.store(0, SeqCst);
                        return Ok(content.objects.values().filter_map(pick).collect());
                    }
                    Err(Loss::Unconfirmed) => may_keep = false,
                    Err(Loss::Broken) => {}
                }
            }
            let mut objects = Vec::new();
            let mut must_wait = false;
            let listing = each_json(&self.access, path, self.page, |json, at_least| {
                if may_keep && at_least > SMALL && turn.is_none() {
                    turn = self.copying.try_lock().ok();
                    must_wait = turn.is_none();
                }
                objects.push((Identity::of(json)?.key(), slim(json)?));
                Ok(!must_wait)
            });
            let version = listing.await?;
            if !must_wait {
                break (version, objects);
            }
            // The other read may be making the very copy that this one needs.
            turn = Some(self.copying.lock().await);
        };
        if may_keep
            && objects.len() > SMALL
            && let Ok(version) = version.parse()
        {
            let content = Content { objects: objects.into_iter().collect(), version, serves: 0 };
            let picked = content.objects.values().filter_map(pick).collect();
            self.keep(path, Box::new(slim), content).await;
            return Ok(picked);
        }
        Ok(objects.iter().filter_map(|(_, object)| pick(object)).collect())
    }

    async fn keep(&self, path: &str, slim: Box<Slim<T>>, content: Content<T>) {
        let mirror = Arc::new(Mirror {
            access: Arc::clone(&self.access),
            path: path.to_owned(),
            slim,
            reads: AtomicU64::new(0),
            idle_rounds: AtomicU32::new(0),
            content: Mutex::new(Ok(content)),
        });
        let mut kept = self.kept.lock().await;
        kept.retain(|_, mirror| mirror.strong_count() > 0);
        kept.insert(path.to_owned(), Arc::downgrade(&mirror));
        tokio::spawn(mirror.keep_up());
    }
}

impl<T> Mirror<T> {
    /// Ends when the copy is idle, or when another one has replaced it.
    async fn keep_up(self: Arc<Self>) {
        loop {
            tokio::time::sleep(UPKEEP).await;
            if Arc::weak_count(&self) == 0 || self.idle_rounds.fetch_add(1, SeqCst) >= IDLE_ROUNDS {
                return;
            }
            self.refresh(&mut *self.content.lock().await).await;
        }
    }

    /// Makes the content current, or drops it.
    async fn refresh(&self, kept: &mut Result<Content<T>, Loss>) {
        let Ok(content) = kept else { return };
        let (reads, path) = (self.reads.load(SeqCst), &self.path);
        match self.catch_up(content).await {
            Ok(true) => content.serves = reads,
            Ok(false) => {
                tracing::info!(
                    path,
                    "the API server does not confirm that a watch is current; listing instead"
                );
                *kept = Err(Loss::Unconfirmed);
            }
            Err(refusal) => {
                let error = self.access.error("cannot watch", &refusal);
                tracing::info!(path, %error, "the next read lists all objects again");
                *kept = Err(Loss::Broken);
            }
        }
    }

    /// Returns whether the content has reached the version that the collection had at the start.
    async fn catch_up(&self, content: &mut Content<T>) -> Result<bool, Refusal> {
        let first: List<IgnoredAny> = self.access.try_json(&query(&self.path, "limit=1")?).await?;
        let wanted = number(&first.metadata.resource_version)?;
        if wanted < content.version {
            return Err(Refusal::Other(
                "the resource version has fallen, as after a restore of etcd".to_owned(),
            ));
        }
        for _ in 0..WATCHES {
            let from = content.version;
            if from >= wanted {
                break;
            }
            let watch = format!(
                "watch=true&allowWatchBookmarks=true&resourceVersion={from}&timeoutSeconds={WATCH_S}"
            );
            let is_behind = |line: &str| self.apply(line, content).map(|()| content.version < wanted);
            self.access.lines_while(&query(&self.path, &watch)?, is_behind).await?;
        }
        Ok(content.version >= wanted)
    }

    /// Changes an object and the version together, so that a read may be cancelled at any time.
    fn apply(&self, line: &str, content: &mut Content<T>) -> Result<(), Refusal> {
        let event: Event<'_> = parse(line)?;
        let json = event.object.get();
        let identity = Identity::of(json)?;
        match event.r#type {
            "ADDED" | "MODIFIED" => drop(content.objects.insert(identity.key(), (self.slim)(json)?)),
            "DELETED" => drop(content.objects.remove(&identity.key())),
            "BOOKMARK" => {}
            _ => return Err(Refusal::Status(parse(json)?)),
        }
        content.version = content.version.max(number(&identity.resource_version)?);
        Ok(())
    }
}

fn number(version: &str) -> Result<u64, Refusal> {
    version.parse().map_err(|_| Refusal::Other(format!("the resource version {version:?} is not a number")))
}
