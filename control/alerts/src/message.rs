//! Formats alerts for each kind of target. Pure.

use std::time::Duration;

use corten_admin_api::alerts::{Alert, State};
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::Settings;

/// How long Alertmanager keeps an alert that is not repeated. It then reports it as resolved, so this outlasts an outage.
pub(crate) const ALERTMANAGER_TTL: Duration = Duration::from_hours(1);
/// Discord's Slack-compatible webhooks take 2,000 characters, and ntfy 4,096 bytes.
const SLACK_BYTES: usize = 1950;
const NTFY_BYTES: usize = 3500;
const DINGTALK_BYTES: usize = 8000;

/// One alert in full, or several in brief.
pub(crate) struct Message<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) alerts: &'a [Alert],
}

impl Message<'_> {
    pub(crate) fn title(&self) -> String {
        let firing = self.firing().count();
        let subject = match self.alerts {
            [alert] => headline(alert),
            all => format!("{firing} firing, {} resolved", all.len() - firing),
        };
        one_line(&format!("[Corten {}] {subject}", self.settings.cluster), 250)
    }

    /// The evidence comes last, because a target's limit may cut it.
    pub(crate) fn text(&self) -> String {
        let epoch = self.epoch().map(|epoch| format!("\nSent by a restored cluster, in epoch {epoch}."));
        let dashboard = format!("Dashboard: {}{}", self.settings.dashboard, epoch.unwrap_or_default());
        let [alert] = self.alerts else {
            let lines: Vec<String> = self.alerts.iter().map(headline).collect();
            return format!("`corten why` has the details.\n{dashboard}\n\n{}", lines.join("\n"));
        };
        if let Some(until) = alert.until {
            return format!("This lasted from {:.0} to {until:.0}: {}", alert.since, alert.summary);
        }
        let mut text = format!(
            "{}\n\nNext step: {}\n\nSince: {:.0}\n{dashboard}\nTo silence it: corten alert silence {}\n",
            alert.summary, alert.next_step, alert.since, alert.id
        );
        for (heading, lines) in [("Evidence", &alert.evidence), ("Affected", &alert.affected)] {
            if !lines.is_empty() {
                text += &format!("\n{heading}:\n- {}\n", lines.join("\n- "));
            }
        }
        text
    }

    /// A mail has room for all details.
    pub(crate) fn full_text(&self) -> String {
        let parts = self.alerts.chunks(1).map(|alerts| Message { alerts, ..*self });
        parts.map(|part| format!("{}\n\n{}\n", part.title(), part.text())).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn webhook(&self) -> Value {
        let Settings { cluster, epoch, dashboard, .. } = self.settings;
        json!({"version": 1, "cluster": cluster, "epoch": epoch, "dashboard": dashboard, "alerts": self.alerts})
    }

    /// Its templates may pass the annotations to a chat as they are.
    pub(crate) fn alertmanager(&self, now: Timestamp) -> Value {
        let annotation = |text: &str| without_mentions(text).replace('<', "‹");
        let convert = |alert: &Alert| {
            let severity = if alert.severity == "error" { "critical" } else { "warning" };
            let mut labels = json!({
                "alertname": alert.cause, "severity": severity, "cluster": self.settings.cluster,
                "namespace": alert.namespace, "object": alert.object, "id": alert.id,
            });
            // Otherwise an original that still runs would resolve the alerts of its restored copy.
            if let Some(epoch) = self.epoch() {
                labels["epoch"] = epoch.to_string().into();
            }
            json!({
                "labels": labels,
                "annotations": {
                    "summary": annotation(&alert.summary), "description": annotation(&alert.evidence.join("\n")),
                    "next_step": annotation(&alert.next_step), "affected": annotation(&alert.affected.join("\n")),
                },
                "startsAt": alert.since,
                "endsAt": alert.until.unwrap_or(now + ALERTMANAGER_TTL).max(alert.since),
                "generatorURL": self.settings.dashboard,
            })
        };
        self.alerts.iter().map(convert).collect()
    }

    /// Mattermost and Discord render Markdown whatever the request says, so the text is a code block that it cannot end.
    pub(crate) fn slack(&self) -> Value {
        let text = without_mentions(&format!("{}\n{}", self.title(), self.text())).replace('`', "'");
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        json!({"text": format!("```\n{}\n```", cut(&text, SLACK_BYTES)), "unfurl_links": false, "unfurl_media": false})
    }

    pub(crate) fn dingtalk(&self) -> Value {
        let text = without_mentions(&format!("{}\n{}", self.title(), self.text()));
        json!({"msgtype": "text", "text": {"content": cut(&text, DINGTALK_BYTES)}})
    }

    pub(crate) fn ntfy(&self, topic: &str) -> Value {
        let priority = if self.firing().any(|alert| alert.severity == "error") { 4 } else { 3 };
        json!({
            "topic": topic, "title": self.title(), "message": cut(&self.text(), NTFY_BYTES), "priority": priority,
            "click": self.settings.dashboard,
        })
    }

    fn epoch(&self) -> Option<u64> {
        Some(self.settings.epoch).filter(|epoch| *epoch > 0)
    }

    fn firing(&self) -> impl Iterator<Item = &Alert> {
        self.alerts.iter().filter(|alert| alert.state != State::Resolved)
    }
}

fn headline(alert: &Alert) -> String {
    let state = if alert.state == State::Resolved { "resolved" } else { &alert.severity };
    format!("{} {}: {}", state.to_uppercase(), alert.cause, place(&alert.object, &alert.namespace))
}

pub(crate) fn place(object: &str, namespace: &str) -> String {
    if namespace.is_empty() { object.to_owned() } else { format!("{object} in {namespace}") }
}

/// Puts a zero-width space after each at sign, except in the digest of an image.
fn without_mentions(text: &str) -> String {
    text.replace('@', "@\u{200b}").replace("@\u{200b}sha256:", "@sha256:")
}

/// Replaces control characters, line separators and direction overrides, and shortens the text.
pub(crate) fn one_line(text: &str, max_bytes: usize) -> String {
    let is_control = |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    cut(text, max_bytes).replace(is_control, " ")
}

fn cut(text: &str, max_bytes: usize) -> String {
    let end = text.floor_char_boundary(max_bytes);
    format!("{}{}", &text[..end], if end < text.len() { "…" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_a_restored_cluster_name_its_epoch() {
        let named = |epoch| {
            let message = Message { settings: &Settings { epoch, ..Settings::default() }, alerts: &[Alert::default()] };
            let label = message.alertmanager(Timestamp::UNIX_EPOCH)[0]["labels"]["epoch"].clone();
            json!([message.webhook()["epoch"], label, message.text().contains("in epoch")])
        };
        assert_eq!([named(0), named(7)], [json!([0, null, false]), json!([7, "7", true])]);
    }

    #[test]
    fn text_from_the_cluster_stays_text() {
        let text = "``` <!channel> <@U1> @everyone [x](http://a.test)\r\nBcc: a@b.test ".repeat(200);
        let alerts = [Alert { object: text.clone(), summary: text.clone(), evidence: vec![text], ..Alert::default() }];
        let message = Message { settings: &Settings::default(), alerts: &alerts };
        assert!(!message.title().contains(['\r', '\n']));
        let slack = message.slack()["text"].as_str().unwrap().to_owned();
        assert!(slack.chars().count() <= 2000 && slack.matches('`').count() == 6, "{slack}");
        for text in [slack, message.alertmanager(Timestamp::UNIX_EPOCH)[0]["annotations"].to_string()] {
            assert!(!text.contains('<') && !text.contains("@everyone"), "{text}");
        }
        let dingtalk = message.dingtalk().to_string();
        assert!(dingtalk.len() < 20_000 && !dingtalk.contains("@everyone"));
        assert!(message.ntfy("t")["message"].as_str().unwrap().len() < 4096);
    }
}
