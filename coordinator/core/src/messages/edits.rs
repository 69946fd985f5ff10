//! Converts edits to and from gRPC messages. An edit is a setting that an operator has changed on a
//! node.

use liftlock_proto::v1;

use crate::cluster::edits::{Edit, Fate};

impl Edit {
    /// Creates an `Edit` from a gRPC message. The message describes a setting that an operator has
    /// changed in `file`.
    pub fn read(file: String, message: v1::Edit) -> Self {
        let fate = match message.fate() {
            v1::EditFate::Kept => Fate::Kept,
            v1::EditFate::Replaced => Fate::Replaced,
            v1::EditFate::LeftAlone => Fate::LeftAlone,
            v1::EditFate::Lost | v1::EditFate::Unspecified => Fate::Lost,
        };
        let v1::Edit { setting, value, fate: _, instead, kept_from_minor } = message;
        let kept_from_minor = u16::try_from(kept_from_minor).ok().filter(|minor| *minor > 0);
        Self { file, setting, value, fate, instead, kept_from_minor }
    }

    /// Converts this changed setting to a gRPC message. `nodes` are the nodes that have the
    /// setting.
    pub fn on_nodes(self, nodes: Vec<String>) -> v1::PlannedEdit {
        let Self { file, setting, value, fate, instead, kept_from_minor } = self;
        let kept_from_minor = kept_from_minor.unwrap_or_default().into();
        let fate = match fate {
            Fate::Kept => v1::EditFate::Kept,
            Fate::Replaced => v1::EditFate::Replaced,
            Fate::Lost => v1::EditFate::Lost,
            Fate::LeftAlone => v1::EditFate::LeftAlone,
        };
        v1::PlannedEdit {
            path: file,
            edit: Some(v1::Edit { setting, value, fate: fate.into(), instead, kept_from_minor }),
            nodes,
        }
    }
}
