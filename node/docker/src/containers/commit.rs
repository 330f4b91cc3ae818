//! `POST /commit`: creates an image from a container's files.

use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use corten_base::try_blocking;
use corten_image::{DiffOptions, ImageStore, Platform};
use serde_json::{Value, json};

use super::record::Record;
use super::{Containers, lifecycle, rootfs};
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::http::{Request, Response, response};
use crate::images::{Draft, RUN_CONFIG_FIELDS};

const BUFFER_BYTES: usize = 256 << 10;

/// The end marker alone.
const EMPTY_TAR_BYTES: u64 = 1024;

pub(super) async fn handle(containers: &Arc<Containers>, mut request: Request) -> Result<Response> {
    let overrides: Value = request.json().await?;
    let container = request.param("container").ok_or_else(|| Error::bad_request("container is required"))?;
    let draft = Draft::new(containers.now(), &request, request.param("comment").unwrap_or_default())?;
    let (store, tag, pause) = (containers.config.store.clone(), draft.tag.clone(), request.flag_or("pause", true));
    let container = containers.find(container)?;
    let is_paused = pause && lifecycle::set_paused(containers, &container, true).await.is_ok();
    let files = container.files.read().await;
    let (record, upper_dir) = (container.snapshot(), rootfs::upper_dir(&container.dir));
    let result = try_blocking(move || commit_container(&store, &record, &upper_dir, &overrides, &draft)).await;
    drop(files);
    if is_paused && let Err(error) = lifecycle::set_paused(containers, &container, false).await {
        tracing::debug!(%error, "cannot unpause a container after reading its files");
    }
    let (id, labels) = result?;
    container.emit(&containers.events, "commit", &[]);
    if let Some(tag) = tag {
        containers.images.emit("tag", &id, &tag.familiar(), labels);
    }
    Ok(response::created(&json!({"Id": id})))
}

fn commit_container(
    store: &ImageStore,
    container: &Record,
    upper_dir: &Path,
    overrides: &Value,
    draft: &Draft,
) -> Result<(String, Labels)> {
    let lease = store.leases().temporary()?;
    let base = lease.add_image(&container.image_id)?.ok_or_else(|| {
        Error::conflict(format!("cannot commit container {:.12}: its image has been removed", container.id))
    })?;
    let mut blob = lease.blob_writer()?;
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, &mut blob);
    let options = DiffOptions::default();
    corten_image::write_diff(upper_dir, &options, &mut output)?;
    output.flush().map_err(Error::io("write the layer"))?;
    drop(output);
    let (mut layers, mut step) = (base.layers, json!({}));
    if blob.written().size > EMPTY_TAR_BYTES {
        layers.push(lease.describe_layer(&blob.commit(&lease)?)?);
    } else {
        step["empty_layer"] = json!(true);
    }
    let mut config = Platform::of_config(&base.config).to_config();
    config["container_config"] = json!(container.config);
    config["config"] = run_config(&config["container_config"], overrides)?;
    config["history"] = base.config["history"].clone();
    (config["parent"], config["container"]) = (json!(base.id), json!(container.id));
    step["created_by"] = json!(super::config::items(&container.config.cmd).join(" "));
    draft.store(store, config, step, &layers)
}

/// Returns the image's part of a container's `Config`, with the non-empty fields of the request's body merged in.
fn run_config(container: &Value, overrides: &Value) -> Result<Value> {
    let is_set = |value: &&Value| ![Value::Null, json!(""), json!([]), json!({}), json!(false)].contains(value);
    let given = |field: &str| {
        let mut entries = overrides.as_object().into_iter().flatten();
        entries.find(|(key, _)| key.eq_ignore_ascii_case(field)).map(|(_, value)| value).filter(is_set)
    };
    let mut config = json!({});
    for field in RUN_CONFIG_FIELDS {
        // A new entrypoint does not get the arguments of the old one.
        let is_inherited = field != "Cmd" || given("Entrypoint").is_none();
        let inherited = container.get(field).filter(is_set).filter(|_| is_inherited);
        config[field] = match (inherited, given(field)) {
            (None, None) => continue,
            (Some(Value::Object(old)), Some(Value::Object(new))) => {
                old.clone().into_iter().chain(new.clone()).collect()
            }
            (Some(Value::Array(old)), Some(Value::Array(new))) if field == "Env" => {
                let name = |variable: &Value| variable.as_str()?.split('=').next().map(str::to_owned);
                let kept = old.iter().filter(|old| !new.iter().any(|new| name(new) == name(old)));
                new.iter().chain(kept).cloned().collect()
            }
            (_, Some(word @ Value::String(_))) if matches!(field, "Cmd" | "Entrypoint" | "Shell") => json!([word]),
            (_, Some(value)) if !has_type_of(field, value) => {
                return Err(Error::bad_request(format!("invalid JSON: {field} has the wrong type")));
            }
            (_, Some(value)) | (Some(value), None) => value.clone(),
        };
    }
    Ok(config)
}

fn has_type_of(field: &str, value: &Value) -> bool {
    match field {
        "ArgsEscaped" => value.is_boolean(),
        "StopSignal" | "User" | "WorkingDir" => value.is_string(),
        "ExposedPorts" | "Healthcheck" | "Labels" | "Volumes" => value.is_object(),
        _ => value.as_array().is_some_and(|items| items.iter().all(Value::is_string)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_overrides_the_container() {
        let container =
            json!({"Hostname": "h", "Cmd": ["a"], "Env": ["A=1", "B=1"], "Labels": {"a": "1"}, "User": "u"});
        let overrides = json!({"entrypoint": "e", "Env": ["B=2"], "Labels": {"b": "2"}, "User": "", "Volumes": null});
        let expected = json!({"Entrypoint": ["e"], "Env": ["B=2", "A=1"], "Labels": {"a": "1", "b": "2"}, "User": "u"});
        assert_eq!(run_config(&container, &overrides).unwrap(), expected);
        assert!(run_config(&container, &json!({"User": 1})).is_err());
    }
}
