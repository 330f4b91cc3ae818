//! Dynamic DNS updates, signed with a TSIG key.
//!
//! Spec: <https://www.rfc-editor.org/rfc/rfc2136>

use std::net::IpAddr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_base::Clock;
use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{self, Name, RData, TSigner};
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Record, TTL_SECONDS};

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CLOCK_SKEW_SECONDS: u16 = 300;

type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Rfc2136 {
    /// The primary server, with an optional port.
    server: String,
    key_name: String,
    algorithm: Option<String>,
    secret: String,
}

impl Rfc2136 {
    pub(super) fn validate(&self) -> Result<(), String> {
        let url = url::Url::parse(&format!("dns://{}", self.address())).ok();
        url.filter(|url| url.path().is_empty() && url.has_host()).ok_or("server must be HOST or HOST:PORT")?;
        self.signer().map(drop).map_err(|error| error.to_string())
    }

    pub(super) async fn change(&self, record: &Record, is_wanted: bool, clock: &Clock) -> Result<(), String> {
        let result = tokio::time::timeout(TIMEOUT, self.update(record, is_wanted, clock)).await;
        result.unwrap_or(Err("it does not respond".into())).map_err(|error| format!("{}: {error}", self.address()))
    }

    async fn update(&self, record: &Record, is_wanted: bool, clock: &Clock) -> Result<(), Error> {
        let zone = Name::from_ascii(format!("{}.", record.zone.origin()))?;
        let name = Name::from_ascii(format!("{}.", record.name()))?;
        let text = TXT::try_new([record.value.as_bytes()].into_iter())?;
        let records = rr::Record::from_rdata(name, TTL_SECONDS, RData::TXT(text)).into();
        let mut message = match is_wanted {
            true => update_message::append(records, zone, false, false),
            false => update_message::delete_by_rdata(records, zone, false),
        };
        let verifier = message.finalize(&self.signer()?, clock.now().as_second().cast_unsigned())?;
        let request = message.to_vec()?;
        let mut stream = TcpStream::connect(self.address()).await?;
        stream.write_all(&[&u16::try_from(request.len())?.to_be_bytes()[..], &request].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        match Message::from_vec(&response)?.response_code {
            ResponseCode::NoError => Ok(verifier.ok_or("the update is not signed")?.verify(&response).map(drop)?),
            code => {
                Err(format!("it responded {code:?}; check the zone's name, the key, its permissions and the clock")
                    .into())
            }
        }
    }

    fn address(&self) -> String {
        match self.server.parse::<IpAddr>() {
            Ok(IpAddr::V6(address)) => format!("[{address}]:53"),
            _ if self.server.contains(':') && !self.server.ends_with(']') => self.server.clone(),
            _ => format!("{}:53", self.server),
        }
    }

    fn signer(&self) -> Result<TSigner, Error> {
        let secret = STANDARD.decode(self.secret.trim()).map_err(|_| "secret must be in base64")?;
        let algorithm = self.algorithm.as_deref().unwrap_or("hmac-sha256").to_ascii_lowercase();
        let algorithm = match &*algorithm.replace(['-', '.'], "") {
            "hmacsha256" => TsigAlgorithm::HmacSha256,
            "hmacsha384" => TsigAlgorithm::HmacSha384,
            "hmacsha512" => TsigAlgorithm::HmacSha512,
            _ => return Err("algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512".into()),
        };
        let name = Name::from_ascii(&self.key_name).map_err(|error| format!("keyName is invalid: {error}"))?;
        Ok(TSigner::new(secret, algorithm, name, MAX_CLOCK_SKEW_SECONDS)?)
    }
}
