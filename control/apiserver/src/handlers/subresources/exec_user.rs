//! An extension of `pods/exec`: the parameter `user` runs the command as `USER[:GROUP]`.
//!
//! The command is then in `commandAsUser`. A server or node without the extension finds no command and refuses the
//! request, instead of running it as the container's user.

use corten_api::api::core::v1::{Namespace, Pod};
use corten_api::status::Status;

use crate::admission::is_restricted;
use crate::http::request::Query;
use crate::storage::{self, Storage};

pub(super) const COMMAND: &str = "commandAsUser";
const MAX_USER_BYTES: usize = 256;

/// Returns the parameter that has the command of a request.
pub(super) fn command_parameter(query: &Query) -> &'static str {
    if query.has("user") { COMMAND } else { "command" }
}

/// Checks that a request's user is valid, and is not root where the container must not be.
pub(super) fn check(storage: &Storage, query: &Query, pod: &Pod, container: &str) -> Result<(), Status> {
    let user = match query.all("user") {
        [] => return Ok(()),
        [user] if !query.has("command") => user,
        _ => return Err(Status::bad_request(format!("specify one user, and its command only in {COMMAND}"))),
    };
    let name = pod.metadata.namespace.as_deref().unwrap_or_default();
    let namespace: Option<Namespace> = storage::find(&storage.snapshot(), "namespaces", None, name)?;
    let labels = namespace.and_then(|namespace| namespace.metadata.labels);
    let policy = if is_restricted(&serde_json::json!({"metadata": {"labels": labels}})) {
        Some("the namespace enforces the Pod Security level restricted")
    } else {
        runs_as_non_root(pod, container).then_some("the container has runAsNonRoot")
    };
    validate(user, policy)
}

fn runs_as_non_root(pod: &Pod, container: &str) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let regular = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|found| (&found.name, &found.security_context));
    let mut contexts = regular.map(|found| (&found.name, &found.security_context)).chain(ephemeral);
    let own = contexts.find(|(name, _)| *name == container).and_then(|(_, context)| context.as_ref()?.run_as_non_root);
    own.or_else(|| spec.security_context.as_ref()?.run_as_non_root) == Some(true)
}

/// `policy` is the reason why root is forbidden, if it is.
fn validate(user: &str, policy: Option<&str>) -> Result<(), Status> {
    // The kernel reads the ID 4294967295 as "unchanged", which is root.
    let is_valid = |part: &str| !part.is_empty() && part.parse::<u32>().ok().is_none_or(|id| i32::try_from(id).is_ok());
    if user.len() > MAX_USER_BYTES || !user.splitn(2, ':').all(is_valid) {
        return Err(Status::bad_request(format!(
            "invalid user \"{user:.64}\": expected USER[:GROUP], each a name or a number up to {}",
            i32::MAX
        )));
    }
    // Any name can stand for root in the image's /etc/passwd.
    let uid = user.split(':').next().and_then(|uid| uid.parse::<u32>().ok());
    match policy.filter(|_| uid.is_none_or(|uid| uid == 0)) {
        Some(policy) => {
            let message = format!("cannot run a command as {user:?}, because {policy}: use a numeric ID other than 0");
            Err(Status::failure(403, "Forbidden", message))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_proves_that_a_user_is_not_root() {
        let code = |user, policy| validate(user, policy).map_or_else(|status| status.code, |()| 200);
        for (user, unrestricted, restricted) in [
            ("33", 200, 200),
            ("33:www-data", 200, 200),
            ("www-data", 200, 403),
            ("0", 200, 403),
            ("+0:33", 200, 403),
            ("", 400, 400),
            (":33", 400, 400),
            ("4294967295", 400, 400),
            ("33:4294967295", 400, 400),
        ] {
            assert_eq!([code(user, None), code(user, Some("policy"))], [unrestricted, restricted], "{user}");
        }
    }
}
