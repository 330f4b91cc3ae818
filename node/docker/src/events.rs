//! `GET /events`: recent events, and a stream of new ones.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use corten_base::{Clock, Timestamp};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::error::{Error, Result};
use crate::filters::{Filters, Labels};
use crate::http::{Request, Response, response};
use crate::time;

/// Size of the history, from which all clients read. One that falls further behind is disconnected.
const MAX_HISTORY_BYTES: usize = 2 << 20;
const FILTERS: [&str; 14] = [
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
];

/// The event history.
pub(crate) struct Events {
    clock: Clock,
    history: Mutex<History>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct History {
    events: VecDeque<Arc<Event>>,
    /// Sequence number of the first event.
    first: u64,
    bytes: usize,
}

struct Event {
    kind: &'static str,
    action: String,
    id: String,
    attributes: Labels,
    time: Timestamp,
    /// The UID of the only pod that gets it.
    audience: Option<String>,
}

impl Events {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, history: Mutex::default(), changed: watch::Sender::new(()) }
    }

    /// Records an event. `kind` is `container`, `image`, `network`, `volume` or `builder`.
    pub(crate) fn emit(&self, kind: &'static str, action: &str, id: &str, attributes: Labels) {
        self.emit_to(None, kind, action, id, attributes);
    }

    /// Records the end of a prune, with the number of bytes that it freed.
    pub(crate) fn emit_prune(&self, kind: &'static str, reclaimed: u64) {
        self.emit(kind, "prune", "", Labels::from([("reclaimed".to_owned(), reclaimed.to_string())]));
    }

    /// Records an event for one pod, or else for all clients.
    pub(crate) fn emit_to(&self, pod: Option<&str>, kind: &'static str, action: &str, id: &str, attributes: Labels) {
        let mut history = self.history.lock();
        let (action, id, audience) = (action.to_owned(), id.to_owned(), pod.map(str::to_owned));
        let event = Event { kind, action, id, attributes, time: self.clock.now(), audience };
        history.bytes += event.size();
        history.events.push_back(Arc::new(event));
        while history.bytes > MAX_HISTORY_BYTES && history.events.len() > 1 {
            history.bytes -= history.events.pop_front().map_or(0, |oldest| oldest.size());
            history.first += 1;
        }
        self.changed.send_replace(());
    }

    /// Serves the events from `since` (default: now) to `until` (default: never), with those for the client's pod.
    pub(crate) fn handle(self: &Arc<Self>, request: &Request, pod: Option<String>) -> Result<Response> {
        let (filters, now) = (request.filters(&FILTERS)?, self.clock.now());
        let [since, until] = ["since", "until"].map(|name| request.param(name).map(|text| time::parse(text, now)));
        let (since, until) = (since.transpose()?, until.transpose()?);
        if let Some((since, until)) = since.zip(until).filter(|(since, until)| since > until) {
            return Err(Error::bad_request(format!("`since` time ({since}) cannot be after `until` time ({until})")));
        }
        let mut changed = self.changed.subscribe();
        let history = self.history.lock();
        let is_old = |event: &Arc<Event>| match since {
            Some(since) => event.time < since,
            None => until.is_none(),
        };
        let mut next = history.first + history.events.iter().take_while(|event| is_old(event)).count() as u64;
        drop(history);
        let remaining = until.map(|until| Duration::try_from(until.duration_since(now)).unwrap_or_default());
        let ((response, body), events) = (response::stream(response::JSON), Arc::clone(self));
        tokio::spawn(async move {
            let end = tokio::time::sleep(remaining.unwrap_or(Duration::MAX));
            tokio::pin!(end);
            while let Ok(event) = events.get(next) {
                if let Some(event) = event {
                    next += 1;
                    let is_wanted = (event.audience.is_none() || event.audience == pod) && event.matches(&filters);
                    if until.is_some_and(|until| event.time > until)
                        || (is_wanted && !body.send_json(&event.to_json()).await)
                    {
                        return;
                    }
                    continue;
                }
                tokio::select! {
                    biased;
                    _ = changed.changed() => {}
                    () = body.closed() => return,
                    () = &mut end => return,
                }
            }
            body.abort(std::io::Error::other("the client reads events too slowly")).await;
        });
        Ok(response)
    }

    /// Returns an event by sequence number: `None` if it has not happened, an error if it was discarded.
    fn get(&self, number: u64) -> Result<Option<Arc<Event>>, ()> {
        let history = self.history.lock();
        let index = number.checked_sub(history.first).and_then(|index| usize::try_from(index).ok()).ok_or(())?;
        Ok(history.events.get(index).cloned())
    }
}

impl Event {
    fn size(&self) -> usize {
        let attributes = self.attributes.iter().map(|(key, value)| key.len() + value.len() + 64);
        size_of::<Self>() + self.action.len() + self.id.len() + attributes.sum::<usize>()
    }

    fn matches(&self, filters: &Filters) -> bool {
        let attribute = |key: &str| self.attributes.get(key).map_or("", String::as_str);
        let is_actor = |value: &str| self.id.starts_with(value) || attribute("name").starts_with(value);
        let image = attribute(if self.kind == "image" { "name" } else { "image" });
        let repository = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(image, |(name, _)| name);
        // Some actions have details after a colon, as in `health_status: healthy`.
        let verb = self.action.split(':').next().unwrap_or_default();
        let actors = ["container", "network", "volume", "daemon", "plugin", "node", "service", "secret", "config"];
        filters.equals("type", self.kind)
            && filters.equals("scope", "local")
            && filters.any("event", |value| value == self.action || value == verb)
            && filters.any("image", |value| [self.id.as_str(), image, repository].contains(&value))
            && actors.into_iter().all(|name| filters.any(name, is_actor))
            && filters.matches_labels(&self.attributes)
    }

    fn to_json(&self) -> Value {
        let mut document = json!({
            "Type": self.kind,
            "Action": self.action,
            "Actor": {"ID": self.id, "Attributes": self.attributes},
            "scope": "local",
            "time": self.time.as_second(),
            "timeNano": i64::try_from(self.time.as_nanosecond()).unwrap_or(0),
        });
        if matches!(self.kind, "container" | "image") {
            (document["status"], document["id"]) = (json!(self.action), json!(self.id));
        }
        if let Some(image) = self.attributes.get("image").filter(|_| self.kind == "container") {
            document["from"] = json!(image);
        }
        document
    }
}
