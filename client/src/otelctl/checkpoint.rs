//! Remembers how much of an import or migration is acknowledged. A checkpoint only saves time: without it, rows are sent
//! again and deduplicated. It is therefore not fsynced, and ignored if it is corrupt.

#![allow(clippy::disallowed_methods, reason = "writes the operator's files, and is not simulated")]

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

use crate::options::GlobalOptions;

pub(crate) struct Checkpoint(PathBuf);

impl Checkpoint {
    /// Returns the checkpoint of `command` for sending `input` to the destination in `arguments`; `None` if there is no
    /// state directory.
    pub(crate) fn new(
        command: &str,
        input: impl Debug,
        global: &GlobalOptions,
        state_dir: Option<&Path>,
    ) -> Option<Self> {
        // A token can select the tenant.
        let token = global.connection.credentials().ok()?.token;
        let destination =
            (&global.connection.endpoint, &global.tenant, token.as_ref().map(|token| token.expose()));
        Checkpoint::of_input(command, (input, destination), state_dir)
    }

    /// Same as [`new`](Self::new), for a state that holds for every destination.
    pub(crate) fn of_input(command: &str, input: impl Debug, state_dir: Option<&Path>) -> Option<Self> {
        let state_home = env::var_os("XDG_STATE_HOME").filter(|dir| !dir.is_empty()).map(PathBuf::from);
        let state_home = state_home.or_else(|| Some(env::home_dir()?.join(".local/state")));
        let dir = state_dir.map(Path::to_owned).or_else(|| Some(state_home?.join("otelctl")))?;
        let hash = xxh3_64(format!("{input:?}").as_bytes());
        Some(Checkpoint(dir.join(format!("{command}-{hash:016x}.json"))))
    }

    pub(crate) fn load<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&fs::read(&self.0).ok()?).ok()
    }

    pub(crate) fn save(&self, state: &impl Serialize) -> io::Result<()> {
        let temporary = self.0.with_extension("tmp");
        self.0.parent().into_iter().try_for_each(fs::create_dir_all)?;
        fs::write(&temporary, serde_json::to_vec(state)?)?;
        fs::rename(temporary, &self.0)
    }

    pub(crate) fn remove(self) {
        // The checkpoint may never have been saved.
        let _ = fs::remove_file(self.0);
    }
}
