//! `corten ps`.

use anyhow::Result;
use corten_base::Clock;
use serde_json::Value;

use crate::Client;

const HEADINGS: [&str; 7] = ["CONTAINER ID", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS", "NAMES"];
const MAX_COMMAND_CHARS: usize = 20;

/// The arguments of `corten ps`.
#[derive(clap::Args)]
pub struct Ps {
    /// Also show stopped containers
    #[arg(short, long)]
    all: bool,
    /// Show only container IDs
    #[arg(short, long, conflicts_with = "output")]
    quiet: bool,
    /// Output format
    #[arg(short, long, alias = "format", value_enum, default_value_t)]
    output: Format,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// The list of the Docker Engine API.
    Json,
}

impl Ps {
    /// Prints the containers, newest first.
    pub async fn run(&self, client: &Client) -> Result<()> {
        let containers: Vec<Value> = client.get("/containers/json").query("all", self.all).send().await?.json().await?;
        if self.quiet {
            containers.iter().for_each(|container| say!("{}", short_id(text(container, "Id"))));
        } else if self.output == Format::Json {
            say!("{}", serde_json::to_string_pretty(&containers)?);
        } else {
            say!("{}", table(&containers, Clock::system().now().as_second()));
        }
        Ok(())
    }
}

fn table(containers: &[Value], now: i64) -> String {
    crate::table(HEADINGS, containers.iter().map(|container| row(container, now)), 3)
}

fn row(container: &Value, now: i64) -> [String; HEADINGS.len()] {
    let (image, mut command) = (text(container, "Image"), text(container, "Command").to_owned());
    if command.chars().count() > MAX_COMMAND_CHARS {
        command = command.chars().take(MAX_COMMAND_CHARS - 1).chain(['…']).collect();
    }
    let ports: Vec<_> = container["Ports"].as_array().into_iter().flatten().map(port).collect();
    [
        short_id(text(container, "Id")),
        image.strip_prefix("sha256:").map_or_else(|| image.to_owned(), short_id),
        format!("{command:?}"),
        age(now - container["Created"].as_i64().unwrap_or(now)),
        text(container, "Status").to_owned(),
        ports.join(", "),
        container["Names"][0].as_str().unwrap_or_default().trim_start_matches('/').to_owned(),
    ]
}

fn port(port: &Value) -> String {
    let private = format!("{}/{}", port["PrivatePort"], text(port, "Type"));
    match (port["PublicPort"].as_u64(), text(port, "IP")) {
        (None | Some(0), _) => private,
        (Some(public), address) if address.contains(':') => format!("[{address}]:{public}->{private}"),
        (Some(public), address) => format!("{address}:{public}->{private}"),
    }
}

fn age(seconds: i64) -> String {
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= *length).unwrap_or((1, "second"));
    let count = seconds.max(0) / length;
    format!("{count} {unit}{} ago", if count == 1 { "" } else { "s" })
}

fn short_id(id: &str) -> String {
    format!("{id:.12}")
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_has_dockers_columns() {
        let container = json!({
            "Id": "0123456789abcdef", "Image": "web:1", "Command": "sh -c 'echo one\necho two'", "Created": 100,
            "Status": "Up 2 minutes", "Names": ["/web"],
            "Ports": [{"PrivatePort": 80, "PublicPort": 8080, "IP": "::", "Type": "tcp"}, {"PrivatePort": 53, "Type": "udp"}],
        });
        expect![[r#"
            CONTAINER ID   IMAGE   COMMAND                   CREATED         STATUS         PORTS                       NAMES
            0123456789ab   web:1   "sh -c 'echo one\nech…"   2 minutes ago   Up 2 minutes   [::]:8080->80/tcp, 53/udp   web"#]]
        .assert_eq(&table(&[container], 250));
    }
}
