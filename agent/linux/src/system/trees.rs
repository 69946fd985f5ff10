//! Scans and restores files and folders. A scan ([`Survey`]) lists and hashes everything below a
//! folder, on several threads. This module uses open file descriptors instead of paths.

use async_trait::async_trait;
use camino::{Utf8Component, Utf8Path};
use liftlock_agent_host::trees::{Content, Entry, Name, Place, Survey, Tree, Trees};
use liftlock_agent_host::{ChunkSink, Clearance, HostResult, Layout};
use rustix::fs::OFlags;

use super::beneath::{self, Mounts, folder_of};
use super::files::{failed, found, on_a_thread, outside, send};
use super::{restore_entry, survey};

/// Scans and restores the files and folders of this node. Refuses paths outside [`Layout::root`].
#[derive(Debug, Clone)]
pub struct RealTrees {
    layout: Layout,
}

impl RealTrees {
    /// Gives access to the files and folders below the root of this layout.
    pub fn new(layout: Layout) -> Self {
        Self { layout }
    }

    fn admit(&self, path: &Utf8Path) -> HostResult<()> {
        if path.starts_with(&self.layout.root)
            && !path.components().any(|part| part == Utf8Component::ParentDir)
        {
            return Ok(());
        }
        Err(outside(path, &self.layout.root))
    }
}

#[async_trait]
impl Trees for RealTrees {
    async fn survey(&self, survey: Survey) -> HostResult<Tree> {
        self.admit(&survey.path)?;
        let top = self.layout.root.clone();
        on_a_thread(move || survey::survey(&top, &survey)).await
    }

    async fn read(&self, place: &Place, sink: &mut dyn ChunkSink) -> HostResult<bool> {
        self.admit(&place.root)?;
        let (top, place, path) = (self.layout.root.clone(), place.clone(), place.display());
        let opened = on_a_thread(move || {
            let mounts = if place.path.as_bytes().is_empty() { Mounts::Crossed } else { Mounts::Refused };
            let (folder, name) = folder_of(&top, &place)?;
            let opened = beneath::open(&folder, &name, OFlags::NONBLOCK | OFlags::NOCTTY, mounts);
            found(opened).map_err(failed("cannot open", &place.display()))
        });
        let Some(file) = opened.await? else {
            return Ok(false);
        };
        send(tokio::fs::File::from_std(file.into()), &path, sink).await.map(|()| true)
    }

    async fn put_back(
        &self,
        _: &dyn Clearance,
        place: &Place,
        entry: &Entry,
        content: Content,
    ) -> HostResult<()> {
        self.admit(&place.root)?;
        if let Content::Part { file, .. } = &content {
            self.admit(file)?;
        }
        let (top, place, entry) = (self.layout.root.clone(), place.clone(), entry.clone());
        on_a_thread(move || restore_entry::put_back(&top, &place, &entry, &content)).await
    }

    async fn link(&self, _: &dyn Clearance, place: &Place, of: &Name) -> HostResult<()> {
        self.admit(&place.root)?;
        let (top, place, of) = (self.layout.root.clone(), place.clone(), of.clone());
        on_a_thread(move || restore_entry::link(&top, &place, &of)).await
    }

    async fn set_aside(&self, _: &dyn Clearance, place: &Place, to: &Utf8Path) -> HostResult<()> {
        self.admit(&place.root)?;
        self.admit(to)?;
        let (top, place, to) = (self.layout.root.clone(), place.clone(), to.to_owned());
        on_a_thread(move || restore_entry::set_aside(&top, &place, &to)).await
    }
}
