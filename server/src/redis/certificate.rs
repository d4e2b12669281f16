//! The server's TLS certificate. Changed files are reloaded when the next client connects.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The permission bits for other users.
const OTHERS: u32 = 0o007;

/// A certificate and its key, in PEM files.
#[derive(Debug)]
pub struct Certificate {
    certificate: PathBuf,
    key: PathBuf,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    /// The ctimes of both files, which also reflect permission changes.
    ctimes: [Option<(i64, i64)>; 2],
    acceptor: TlsAcceptor,
}

impl std::fmt::Debug for Loaded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loaded").field("ctimes", &self.ctimes).finish_non_exhaustive()
    }
}

/// An error loading a certificate or its key.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the certificate {} with the key {}: {reason}", certificate.display(), key.display())]
pub struct CertificateError {
    certificate: PathBuf,
    key: PathBuf,
    reason: String,
}

impl Certificate {
    /// Loads a certificate chain and its private key from PEM files.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, CertificateError> {
        let loaded = read(certificate, key).map_err(|reason| CertificateError {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            reason,
        })?;
        Ok(Self { certificate: certificate.to_owned(), key: key.to_owned(), loaded: Mutex::new(loaded) })
    }

    /// Returns an acceptor, after reloading the files if they have changed.
    pub(super) fn acceptor(&self) -> TlsAcceptor {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let current = read_ctimes([&self.certificate, &self.key]);
        if current != loaded.ctimes {
            match read(&self.certificate, &self.key) {
                Ok(reloaded) => *loaded = reloaded,
                Err(reason) => {
                    // Warn only once per change.
                    loaded.ctimes = current;
                    let path = self.certificate.display();
                    tracing::warn!(
                        "cannot reload the certificate {path} or its key, keeping the previous one: {reason}"
                    );
                }
            }
        }
        loaded.acceptor.clone()
    }
}

fn read_ctimes(paths: [&Path; 2]) -> [Option<(i64, i64)>; 2] {
    paths.map(|path| std::fs::metadata(path).ok().map(|metadata| (metadata.ctime(), metadata.ctime_nsec())))
}

fn read(certificate: &Path, key: &Path) -> Result<Loaded, String> {
    let ctimes = read_ctimes([certificate, key]);
    let metadata = std::fs::metadata(key).map_err(|error| error.to_string())?;
    if metadata.mode() & OTHERS != 0 {
        return Err(
            "the key is accessible to all users: chmod 600 it, and replace it if it may have been read"
                .into(),
        );
    }
    let chain = CertificateDer::pem_file_iter(certificate).map_err(|error| error.to_string())?;
    let chain: Vec<_> = chain.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| error.to_string())?;
    // Use ring, because the crypto provider that rustls recommends takes minutes to compile.
    #[expect(deprecated, reason = "ring lacks post-quantum algorithms")]
    let provider = tokio_rustls::rustls::crypto::ring::default_provider();
    let config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| error.to_string())?;
    Ok(Loaded { ctimes, acceptor: TlsAcceptor::from(Arc::new(config)) })
}
