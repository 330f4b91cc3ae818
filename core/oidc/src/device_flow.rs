//! The device authorization grant, for machines without a browser.
//!
//! Spec: <https://www.rfc-editor.org/rfc/rfc8628>

use std::sync::Arc;
use std::time::Duration;

use crate::code_flow::{Reply, lasting_scopes};
use crate::{Attempt, Error, Expected, Provider, Registration, SignedIn, reject};

const ENDPOINT: &str = "device_authorization_endpoint";
const DEFAULT_INTERVAL: Duration = Duration::from_secs(5);

impl Provider {
    /// Calls `show` with a URL and a code for the user, and polls until the provider decides. The caller
    /// limits the time.
    pub async fn sign_in_on_another_device(
        self: &Arc<Self>,
        client: &Registration,
        attempt: &Attempt,
        now: impl Fn() -> i64,
        show: impl FnOnce(&str, &str),
    ) -> Result<SignedIn, Error> {
        let document = &self.discover().await?.document;
        if document[ENDPOINT].is_null() {
            return reject("the provider does not offer the device flow");
        }
        let scopes = lasting_scopes(document, client);
        // Keycloak requires PKCE here too if the client does. Others ignore it.
        let challenge = attempt.challenge();
        let form = vec![("scope", &*scopes), ("code_challenge", &*challenge), ("code_challenge_method", "S256")];
        let grant = self.post(ENDPOINT, client, form).await?.granted()?;
        // The last name is Google's.
        let url = ["verification_uri_complete", "verification_uri", "verification_url"]
            .iter()
            .find_map(|name| grant[name].as_str());
        let (Some(url), Some(user_code), Some(code)) =
            (url, grant["user_code"].as_str(), grant["device_code"].as_str())
        else {
            return Err(Error::Unavailable("it returned no device code".to_owned()));
        };
        show(url, user_code);
        let mut interval =
            grant["interval"].as_u64().map_or(DEFAULT_INTERVAL, |seconds| Duration::from_secs(seconds.clamp(1, 60)));
        loop {
            tokio::time::sleep(interval).await;
            let form = vec![
                ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
                ("device_code", code),
                ("code_verifier", &attempt.verifier),
            ];
            match self.post("token_endpoint", client, form).await? {
                Reply::Refused { error, .. } if error == "authorization_pending" => {}
                Reply::Refused { error, .. } if error == "slow_down" => interval += DEFAULT_INTERVAL,
                reply => {
                    let expected = Expected { audience: &client.client_id, algorithms: &[], now: now() };
                    return self.accept(&reply.granted()?, expected).await;
                }
            }
        }
    }
}
