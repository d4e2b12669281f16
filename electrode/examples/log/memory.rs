//! What a member must not forget: two numbers, on disk before they are acted on.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use electrode::types::View;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Memory {
    #[serde(skip)]
    path: PathBuf,
    /// Which life of the member this is: its incarnation.
    pub life: u32,
    /// The highest view that it has had a part in. It never goes back behind it.
    pub view: View,
}

impl Memory {
    /// For the very first life. Where there was one before, its promises would be forgotten: that is refused.
    pub fn found(path: &Path) -> io::Result<Self> {
        if path.exists() {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "this member ID has already been started",
            ));
        }
        let memory = Self { path: path.into(), life: 1, view: View(0) };
        memory.save()?;
        Ok(memory)
    }

    /// For every other life. A missing file is an error: it may have promised anything.
    pub fn next_life(path: &Path) -> io::Result<Self> {
        let before: Self = serde_json::from_slice(&fs::read(path)?)?;
        let memory = Self { path: path.into(), life: before.life + 1, view: before.view };
        memory.save()?;
        Ok(memory)
    }

    pub fn promise(&mut self, view: View) -> io::Result<()> {
        self.view = view;
        self.save()
    }

    /// Whole or not at all, and on the disk when this returns.
    fn save(&self) -> io::Result<()> {
        let new = self.path.with_extension("new");
        let file = File::create(&new)?;
        serde_json::to_writer(&file, self)?;
        file.sync_all()?;
        fs::rename(&new, &self.path)?;
        File::open(self.path.parent().unwrap_or(Path::new(".")))?.sync_all()
    }
}
