//! `corten status --jobs`.

use corten_admin_api::jobs::JobStatus;
use corten_admin_api::routes::JOBS;
use corten_client::{Connection, RequestError};

use crate::{Output, printable};

/// Prints the background jobs of the process that responds.
pub async fn show(connection: &Connection, output: Output) -> anyhow::Result<()> {
    let jobs: Vec<JobStatus> = connection.get(JOBS.path()).await.map_err(explain)?;
    output.print(&jobs, |jobs| table(jobs).iter().for_each(|line| say!("{}", printable(line.trim_end()))))
}

fn explain(error: RequestError) -> anyhow::Error {
    match error.code() {
        Some(404) => anyhow::anyhow!("the running release does not list its jobs: upgrade it"),
        _ => error.into(),
    }
}

fn table(jobs: &[JobStatus]) -> Vec<String> {
    let width = jobs.iter().map(|job| job.name.len()).fold("JOB".len(), usize::max) + 2;
    let line =
        |name: &str, state: &str, success: &str, failure: &str| format!("{name:width$}{state:10}{success:22}{failure}");
    let row = |JobStatus { name, state, last_success, last_failure }: &JobStatus| {
        let success = last_success.map_or("-".to_owned(), |time| format!("{time:.0}"));
        let failure = last_failure.as_ref().map_or("-".to_owned(), |it| format!("{:.0} {}", it.time, it.error));
        line(name, &format!("{state:?}"), &success, &failure.replace('\n', " "))
    };
    [line("JOB", "STATE", "LAST GOOD PASS", "LAST FAILURE")].into_iter().chain(jobs.iter().map(row)).collect()
}
