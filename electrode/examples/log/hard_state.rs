//! A member's persistent state. Each change is synced to disk before the member acts on it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use electrode::types::View;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct HardState {
    #[serde(skip)]
    path: PathBuf,
    /// The number of times that the member has started.
    #[serde(rename = "life")]
    pub incarnation: u32,
    /// The highest view that the member has entered. It never decreases.
    pub view: View,
}

impl HardState {
    /// Creates the state at the first start. Fails if the file exists, because the member must not forget the
    /// view that it has promised.
    pub fn create(path: &Path) -> io::Result<Self> {
        if path.exists() {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "this member ID has already been started",
            ));
        }
        let state = Self { path: path.into(), incarnation: 1, view: View(0) };
        state.save()?;
        Ok(state)
    }

    /// Loads the state and increments the incarnation. Fails if the file is missing, because the member would
    /// not know which view it has promised.
    pub fn reopen(path: &Path) -> io::Result<Self> {
        let previous: Self = serde_json::from_slice(&fs::read(path)?)?;
        let state = Self { path: path.into(), incarnation: previous.incarnation + 1, view: previous.view };
        state.save()?;
        Ok(state)
    }

    pub fn promise(&mut self, view: View) -> io::Result<()> {
        self.view = view;
        self.save()
    }

    /// Replaces the file atomically and durably.
    fn save(&self) -> io::Result<()> {
        let new = self.path.with_extension("new");
        let file = File::create(&new)?;
        serde_json::to_writer(&file, self)?;
        file.sync_all()?;
        fs::rename(&new, &self.path)?;
        File::open(self.path.parent().unwrap_or(Path::new(".")))?.sync_all()
    }
}
