//! Exec and attach sessions.

use std::os::fd::OwnedFd;

use corten_shim::{ExecOptions, Reply, Request};
use corten_spec::{ExecSpec, Exit, User};
use tokio::sync::{mpsc, oneshot};

use super::Engine;
use crate::shim::{self, Connection};
use crate::types::{Error, Result, Session};

/// The first version of the shim that reads [`ExecOptions`].
const EXEC_OPTIONS_VERSION: u32 = 5;

impl Engine {
    /// Runs a command in a container. It is killed when the exit code receiver is dropped, so that timed-out commands
    /// do not linger. It keeps running if this process dies.
    pub async fn exec(&self, pod_uid: &str, id: &str, spec: ExecSpec) -> Result<Session> {
        self.exec_with(pod_uid, id, spec, ExecOptions::default()).await
    }

    /// [`Self::exec`] as another user. Fails if the pod's shim would ignore the user.
    pub async fn exec_as(&self, pod_uid: &str, id: &str, spec: ExecSpec, user: User) -> Result<Session> {
        if self.dirs.shim_version(pod_uid)? < EXEC_OPTIONS_VERSION {
            let message = "the pod was created by an older corten, which cannot run a command as another user: \
                delete the pod to recreate it";
            return Err(Error::new("StartError", message));
        }
        self.exec_with(pod_uid, id, spec, ExecOptions { user: Some(user), ..ExecOptions::default() }).await
    }

    /// [`Self::exec`] with settings that differ from the container's.
    pub async fn exec_with(&self, pod_uid: &str, id: &str, spec: ExecSpec, options: ExecOptions) -> Result<Session> {
        let ExecSpec { args, tty, stdin, live: _ } = spec;
        let request = Request::Exec { id: id.to_owned(), args, tty, stdin, options };
        self.request_session(pod_uid, &request, Some(Request::Kill)).await
    }

    /// Attaches to the streams of a container's init process.
    pub async fn attach(&self, pod_uid: &str, id: &str) -> Result<Session> {
        self.request_session(pod_uid, &Request::Attach { id: id.to_owned() }, None).await
    }

    /// Lets a container read the end of its stdin, once all sessions have closed theirs.
    pub async fn close_stdin(&self, pod_uid: &str, id: &str) -> Result<()> {
        shim::call(&self.dirs.pod(pod_uid), &Request::CloseStdin { id: id.to_owned() }).await.map(drop)
    }

    async fn request_session(&self, pod_uid: &str, request: &Request, on_abandon: Option<Request>) -> Result<Session> {
        let mut connection = Connection::open(&self.dirs.pod(pod_uid)).await.map_err(shim::connection_error)?;
        let reply = connection.call(request).await?;
        open(connection, &reply, on_abandon)
    }
}

/// Creates the session that `reply` announces. `on_abandon` is sent to the shim when the exit code receiver is dropped.
pub(super) fn open(mut connection: Connection, reply: &Reply, on_abandon: Option<Request>) -> Result<Session> {
    let Reply::Streams { streams, pid } = *reply else {
        return Err(Error::new("StartError", "unexpected reply from the shim"));
    };
    let mut fds = connection.take_fds().into_iter();
    let mut next = |present: bool| -> Option<OwnedFd> { if present { fds.next() } else { None } };
    let (stdin, stdout, stderr) = (next(streams[0]), next(streams[1]), next(streams[2]));
    let (resize, mut sizes) = mpsc::channel::<(u16, u16)>(4);
    let (mut ended, exit) = oneshot::channel();
    tokio::spawn(async move {
        let mut open = true;
        loop {
            tokio::select! {
                size = sizes.recv(), if open => match size {
                    Some((columns, rows)) => {
                        if connection.send(&Request::Resize { columns, rows }).await.is_err() {
                            return;
                        }
                    }
                    None => open = false,
                },
                reply = connection.receive() => match reply {
                    Ok(Reply::Ended(Exit { code, .. })) => {
                        let _ = ended.send(code);
                        return;
                    }
                    Ok(_) => {}
                    Err(_) => return,
                },
                () = ended.closed() => {
                    if let Some(on_abandon) = on_abandon {
                        let _ = connection.send(&on_abandon).await;
                    }
                    return;
                }
            }
        }
    });
    Ok(Session { pid, stdin, stdout, stderr, resize, exit })
}
