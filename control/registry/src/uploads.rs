//! Upload sessions. They are kept in memory, and their data is a temporary file of the image store.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use corten_base::Random;
use corten_image::BlobWriter;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::{Code, Error, Result};
use crate::names::Name;
use crate::{Limits, User};

/// Exclusive access to an upload.
pub(crate) type UploadGuard = OwnedMutexGuard<Upload>;

/// The open uploads by ID.
pub(crate) struct Uploads {
    sessions: Mutex<HashMap<String, Session>>,
    limits: Limits,
    random: Random,
}

struct Session {
    user: String,
    tenant: String,
    repository: Name,
    upload: Arc<AsyncMutex<Upload>>,
    /// Stops the idle timer.
    _timer: DropGuard,
}

pub(crate) struct Upload {
    pub(crate) id: String,
    /// `None` once the upload has ended.
    writer: Option<BlobWriter>,
    pub(crate) last_active: Instant,
}

impl Upload {
    pub(crate) fn writer(&mut self) -> Result<&mut BlobWriter> {
        self.writer.as_mut().ok_or_else(unknown)
    }

    pub(crate) fn size(&self) -> u64 {
        self.writer.as_ref().map_or(0, |writer| writer.written().size)
    }
}

impl Uploads {
    pub(crate) fn new(limits: Limits, random: Random) -> Arc<Self> {
        Arc::new(Self { sessions: Mutex::default(), limits, random })
    }

    /// Starts an upload that only this user can continue. Its ID names the `server`, so that the others can forward
    /// requests to it.
    pub(crate) async fn start(
        self: &Arc<Self>,
        user: &dyn User,
        repository: &Name,
        server: Option<&str>,
        writer: BlobWriter,
    ) -> Result<UploadGuard> {
        let mut id = hex::encode(self.random.bytes16());
        id.extend(server.map(|server| format!(".{server}")));
        let upload =
            Arc::new(AsyncMutex::new(Upload { id: id.clone(), writer: Some(writer), last_active: Instant::now() }));
        let guard = Arc::clone(&upload).lock_owned().await;
        let Limits { uploads, uploads_per_user, upload_idle_timeout, .. } = self.limits;
        let mut sessions = self.sessions.lock();
        let of_user = sessions.values().filter(|session| session.tenant == user.tenant()).count();
        if sessions.len() >= uploads || of_user >= uploads_per_user {
            return Err(Code::TooManyRequests.error(format!(
                "at most {uploads} uploads may be open, and {uploads_per_user} of one user; finish or cancel some"
            )));
        }
        let (ended, timer) =
            (CancellationToken::new(), expire(Arc::downgrade(self), Arc::clone(&upload), upload_idle_timeout));
        tokio::spawn(ended.clone().run_until_cancelled_owned(timer));
        let session = Session {
            user: user.name().to_owned(),
            tenant: user.tenant().to_owned(),
            repository: repository.clone(),
            upload,
            _timer: ended.drop_guard(),
        };
        sessions.insert(id, session);
        Ok(guard)
    }

    /// Waits until no other request uses the upload.
    pub(crate) async fn lock(&self, id: &str, user: &str, repository: &Name) -> Result<UploadGuard> {
        let is_owner = |session: &&Session| session.user == user && session.repository == *repository;
        let upload = self.sessions.lock().get(id).filter(is_owner).map(|session| Arc::clone(&session.upload));
        let locked = timeout(self.limits.stall_timeout, upload.ok_or_else(unknown)?.lock_owned()).await;
        let mut upload =
            locked.map_err(|_| Code::TooManyRequests.error("another request is writing to this upload"))?;
        upload.writer()?;
        upload.last_active = Instant::now();
        Ok(upload)
    }

    /// Ends an upload and returns its data, which is deleted on drop.
    pub(crate) fn end(&self, upload: &mut Upload) -> Result<BlobWriter> {
        self.sessions.lock().remove(&upload.id);
        upload.writer.take().ok_or_else(unknown)
    }

    /// Ends an upload and deletes its data.
    pub(crate) async fn discard(&self, upload: &mut Upload) {
        let writer = self.end(upload);
        // Deleting a large file takes a while.
        let _ = corten_base::blocking(move || drop(writer)).await;
    }
}

/// Returns the server that has an upload, if its ID names one.
pub(crate) fn server_of_upload(id: &str) -> Option<&str> {
    id.split_once('.').map(|(_, server)| server)
}

/// Discards an upload once it has been idle for too long.
async fn expire(uploads: Weak<Uploads>, upload: Arc<AsyncMutex<Upload>>, idle_timeout: Duration) {
    loop {
        let mut upload = upload.lock().await;
        let deadline = upload.last_active + idle_timeout;
        if deadline <= Instant::now() {
            if let Some(uploads) = uploads.upgrade() {
                uploads.discard(&mut upload).await;
            }
            return;
        }
        drop(upload);
        sleep_until(deadline).await;
    }
}

fn unknown() -> Error {
    Code::BlobUploadUnknown.error("it has ended or expired, or the server has restarted; start it again")
}
