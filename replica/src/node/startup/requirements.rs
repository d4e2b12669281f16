//! The settings without which a member refuses to start. They are checked before any file changes.

use std::path::Path;

use super::open::OpenError;
use crate::config::Durability;
use crate::config::group::Group;
use crate::node::environment::{self, Environment};

impl Group {
    pub(crate) fn check_member(
        &self,
        environment: &dyn Environment,
        data_dir: Option<&Path>,
    ) -> Result<(), OpenError> {
        if let Some(reason) = self.durability_warning() {
            return Err(OpenError::NoDurability(reason));
        }
        self.check_keys()?;
        match (data_dir, self.exposure()) {
            (Some(dir), _) => self.check_file_system(environment, dir),
            (None, _) if self.durability != Durability::Memory => {
                Err(OpenError::NoDirectory(self.durability))
            }
            (None, Some(exposure)) => Err(OpenError::NoDirectoryOnNetwork(exposure)),
            (None, None) => Ok(()),
        }
    }

    /// Checks that a member would accept the file system of `dir`, which need not exist yet.
    #[doc(hidden)]
    pub fn check_data_dir(&self, dir: &Path) -> Result<(), OpenError> {
        self.check_file_system(&*environment::system(), dir)
    }

    pub(super) fn check_file_system(
        &self,
        environment: &dyn Environment,
        dir: &Path,
    ) -> Result<(), OpenError> {
        let must_last = self.protected && self.durability != Durability::Memory && self.exposure().is_some();
        match environment.volatile_file_system(dir).filter(|_| must_last) {
            Some(file_system) => Err(OpenError::VolatileDirectory {
                dir: dir.into(),
                file_system,
                durability: self.durability,
            }),
            None => Ok(()),
        }
    }
}
