//! Hidden re-exports that keep the paths of released versions valid for external programs. Code in
//! this workspace uses the current paths.

pub mod raft {
    pub use crate::raft::{
        ConnectHook as Connect, FaultHook as Strike, IoHooks as Ground, OpenFileHook as OpenFile,
        RaftRole as Role, RaftStats as RaftFigures,
    };
}
