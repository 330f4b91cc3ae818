//! Mail over SMTP.

use corten_base::Timestamp;
use lettre::message::header::ContentType;
use lettre::message::{Mailbox, SinglePart};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};

use super::SendError;
use crate::message::Message;
use crate::target::{Encryption, Mail, Target};

pub(super) async fn send(target: &Target, mail: &Mail, message: &Message<'_>, now: Timestamp) -> Result<(), SendError> {
    let host = target.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let parameters = || {
        let ca = message.settings.ca.as_ref().map(|pem| Certificate::from_pem(pem.as_bytes())).transpose()?;
        ca.into_iter().fold(TlsParameters::builder(host.to_owned()), |tls, ca| tls.add_root_certificate(ca)).build()
    };
    let tls = match mail.encryption {
        Encryption::Implicit => Tls::Wrapper(parameters()?),
        Encryption::Required => Tls::Required(parameters()?),
        Encryption::IfOffered => Tls::Opportunistic(parameters()?),
        Encryption::None => Tls::None,
    };
    // Providers refuse a greeting from `localhost`, and a mail without an ID.
    let domain = mail.from.domain();
    let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host)
        .port(target.url.port().unwrap_or(mail.encryption.default_port()))
        .hello_name(ClientId::Domain(domain.to_owned()))
        .tls(tls);
    if let Some((user, password)) = target.login.clone() {
        transport = transport.credentials(Credentials::new(user, password));
    }
    let text = message.full_text();
    let head = lettre::Message::builder()
        .from(Mailbox::new(Some("Corten".to_owned()), mail.from.clone()))
        .message_id(Some(format!("<{}.{}@{domain}>", now.as_microsecond(), crate::id::short_hash(&text))))
        .subject(message.title());
    let head = mail.to.iter().fold(head, |head, address| head.to(address.clone().into()));
    let content = head.singlepart(SinglePart::builder().header(ContentType::TEXT_PLAIN).body(text))?;
    transport.build::<Tokio1Executor>().send(content).await?;
    Ok(())
}
