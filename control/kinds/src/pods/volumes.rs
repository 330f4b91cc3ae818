//! Pod volume validation.
//!
//! Wording: pkg/apis/core/validation of Kubernetes v1.36.

use std::collections::{BTreeMap, HashSet};

use corten_api::Typed;
use corten_api::api::core::v1::{ProjectedVolumeSource, Volume, VolumeProjection};
use corten_api::field::FieldErrors;
use corten_api::quantity::Quantity;
use serde_json::Value;

use super::paths;
use crate::persistent_volumes::validate_fc;
use crate::{net, persistent_volume_claims, selectors, text};

const INVALID_MODE: &str = "must be a number between 0 and 0777 (octal), both inclusive";

/// Validates the volumes and returns them by name.
pub(super) fn validate<'a>(volumes: &'a [Volume], path: &str, errs: &mut FieldErrors) -> BTreeMap<&'a str, &'a Volume> {
    let mut names = BTreeMap::new();
    for (index, volume) in volumes.iter().enumerate() {
        let path = format!("{path}[{index}]");
        text::required_dns_label(&volume.name, format_args!("{path}.name"), errs);
        if names.insert(volume.name.as_str(), volume).is_some() {
            errs.duplicate(format!("{path}.name"), &volume.name);
        }
        validate_source(volume, &path, errs);
    }
    names
}

fn validate_source(volume: &Volume, path: &str, errs: &mut FieldErrors) {
    let value = volume.to_value().unwrap_or_default();
    let mut sources = value.as_object().into_iter().flatten().filter(|(field, _)| *field != "name");
    let Some((kind, source)) = sources.next() else { return errs.required(path, "must specify a volume type") };
    for (extra, _) in sources {
        errs.forbidden(format!("{path}.{extra}"), "may not specify more than 1 volume type");
    }
    let path = format!("{path}.{kind}");
    // Required fields by volume type; `validate_type_specific` has the other rules.
    let required: &[&str] = match kind.as_str() {
        "awsElasticBlockStore" | "cinder" | "portworxVolume" => &["volumeID"],
        "azureDisk" => &["diskName", "diskURI"],
        "azureFile" => &["secretName", "shareName"],
        "cephfs" => &["monitors"],
        "configMap" => &["name"],
        "csi" | "flexVolume" => &["driver"],
        "gcePersistentDisk" => &["pdName"],
        "gitRepo" => &["repository"],
        "glusterfs" => &["endpoints", "path"],
        "hostPath" => &["path"],
        "iscsi" => &["targetPortal", "iqn"],
        "nfs" => &["server", "path"],
        "persistentVolumeClaim" => &["claimName"],
        "photonPersistentDisk" => &["pdID"],
        "quobyte" => &["registry", "volume"],
        "rbd" => &["monitors", "image"],
        "scaleIO" => &["gateway", "system", "volumeName"],
        "secret" => &["secretName"],
        "vsphereVolume" => &["volumePath"],
        _ => &[],
    };
    for field in required {
        let empty = match &source[*field] {
            Value::Null => true,
            Value::String(text) => text.is_empty(),
            Value::Array(list) => list.is_empty(),
            _ => false,
        };
        if empty {
            errs.required(format!("{path}.{field}"), "");
        }
    }
    if let Some(mode) = source["defaultMode"].as_i64().filter(|mode| !(0..=0o777).contains(mode)) {
        errs.invalid(format!("{path}.defaultMode"), mode, INVALID_MODE);
    }
    for (index, item) in source["items"].as_array().into_iter().flatten().enumerate() {
        if let Some(mode) = item["mode"].as_i64().filter(|mode| !(0..=0o777).contains(mode)) {
            errs.invalid(format!("{path}.items[{index}].mode"), mode, INVALID_MODE);
        }
    }
    validate_type_specific(volume, &path, errs);
}

fn validate_type_specific(volume: &Volume, path: &str, errs: &mut FieldErrors) {
    if let Some(source) = &volume.empty_dir
        && let Some(limit) = &source.size_limit
        && Quantity::from_api(limit).is_ok_and(Quantity::is_negative)
    {
        errs.forbidden(format!("{path}.sizeLimit"), "SizeLimit field must be a valid resource quantity");
    }
    if let Some(source) = &volume.host_path {
        text::no_backsteps(&source.path, format_args!("{path}.path"), errs);
        let known =
            ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];
        text::one_of(source.type_.as_deref(), &known, format_args!("{path}.type"), errs);
    }
    if let Some(source) = &volume.git_repo
        && let Some(directory) = source.directory.as_deref().filter(|directory| !directory.is_empty())
    {
        paths::validate_descending(directory, &format!("{path}.directory"), errs);
    }
    if let Some(source) = &volume.nfs
        && !source.path.is_empty()
        && !source.path.starts_with('/')
    {
        errs.invalid(format!("{path}.path"), &source.path, "must be an absolute path");
    }
    if let Some(source) = &volume.iscsi {
        let named = ["iqn", "eui", "naa"].iter().any(|prefix| source.iqn.starts_with(prefix));
        if !source.iqn.is_empty() && !named {
            errs.invalid(format!("{path}.iqn"), &source.iqn, "must be valid format starting with iqn, eui, or naa");
        }
        if !(0..=255).contains(&source.lun) {
            errs.invalid(format!("{path}.lun"), source.lun, "must be between 0 and 255, inclusive");
        }
        let chap = source.chap_auth_discovery == Some(true) || source.chap_auth_session == Some(true);
        if chap && source.secret_ref.is_none() {
            errs.required(format!("{path}.secretRef"), "");
        }
    }
    if let Some(source) = &volume.fc {
        validate_fc(source, path, errs);
    }
    if let Some(source) = &volume.flocker {
        let filled = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
        match (filled(&source.dataset_name), filled(&source.dataset_uuid)) {
            (false, false) => errs.required(path, "one of datasetName and datasetUUID is required"),
            (true, true) => {
                errs.invalid(path, "resource", "datasetName and datasetUUID can not be specified simultaneously");
            }
            _ => {}
        }
    }
    if let Some(source) = &volume.azure_disk {
        let modes = ["None", "ReadOnly", "ReadWrite"];
        text::one_of(source.caching_mode.as_deref(), &modes, format_args!("{path}.cachingMode"), errs);
        let kinds = ["Dedicated", "Managed", "Shared"];
        text::one_of(source.kind.as_deref(), &kinds, format_args!("{path}.kind"), errs);
    }
    if let Some(source) = &volume.csi {
        // An empty name is reported with the other required fields.
        if !source.driver.is_empty() {
            text::driver_name(&source.driver, format_args!("{path}.driver"), errs);
        }
    }
    if let Some(source) = &volume.image {
        let known = ["Always", "IfNotPresent", "Never"];
        if let Some(policy) =
            source.pull_policy.as_deref().filter(|policy| !policy.is_empty() && !known.contains(policy))
        {
            errs.not_supported(format!("{path}.pullPolicy"), policy, &known);
        }
    }
    if let Some(source) = &volume.ephemeral {
        validate_claim_template(source.volume_claim_template.as_ref(), &format!("{path}.volumeClaimTemplate"), errs);
    }
    if let Some(source) = &volume.projected {
        validate_projected(source, path, errs);
    }
    // `validate_volume_items` takes the volume's field path, without the source type.
    let volume_path = path.rsplit_once('.').map_or(path, |(volume, _)| volume);
    paths::validate_volume_items(volume, volume_path, errs);
}

fn validate_claim_template(
    template: Option<&corten_api::api::core::v1::PersistentVolumeClaimTemplate>,
    path: &str,
    errs: &mut FieldErrors,
) {
    let Some(template) = template else { return errs.required(path, "") };
    persistent_volume_claims::validate_spec(&template.spec, &format!("{path}.spec"), errs);
}

fn validate_projected(source: &ProjectedVolumeSource, path: &str, errs: &mut FieldErrors) {
    let mut files = HashSet::new();
    for (index, part) in source.sources.iter().flatten().enumerate() {
        let path = format!("{path}.sources[{index}]");
        validate_projection(part, &path, &mut files, errs);
    }
}

fn validate_projection(part: &VolumeProjection, path: &str, files: &mut HashSet<String>, errs: &mut FieldErrors) {
    let given = [
        ("secret", part.secret.is_some()),
        ("downwardAPI", part.downward_api.is_some()),
        ("configMap", part.config_map.is_some()),
        ("serviceAccountToken", part.service_account_token.is_some()),
        ("clusterTrustBundle", part.cluster_trust_bundle.is_some()),
        ("podCertificate", part.pod_certificate.is_some()),
    ];
    // A source may be empty.
    for (extra, _) in given.into_iter().filter(|(_, is)| *is).skip(1) {
        errs.forbidden(format!("{path}.{extra}"), "may not specify more than 1 volume type");
    }
    let mut check_unique = |file: &str, errs: &mut FieldErrors| {
        if !file.is_empty() && !files.insert(file.to_owned()) {
            errs.invalid(path, file, format!("conflicting duplicate paths: {file}"));
        }
    };
    for (field, name, items) in [
        (
            "secret",
            part.secret.as_ref().map(|from| &from.name),
            part.secret.as_ref().and_then(|from| from.items.as_ref()),
        ),
        (
            "configMap",
            part.config_map.as_ref().map(|from| &from.name),
            part.config_map.as_ref().and_then(|from| from.items.as_ref()),
        ),
    ] {
        if name.is_some_and(String::is_empty) {
            errs.required(format!("{path}.{field}.name"), "");
        }
        items.into_iter().flatten().for_each(|item| check_unique(&item.path, errs));
    }
    part.downward_api
        .iter()
        .flat_map(|from| from.items.iter().flatten())
        .for_each(|item| check_unique(&item.path, errs));
    if let Some(token) = &part.service_account_token {
        let path = format!("{path}.serviceAccountToken.expirationSeconds");
        match token.expiration_seconds.unwrap_or(0) {
            seconds if seconds < 600 => errs.invalid(path, seconds, "may not specify a duration less than 10 minutes"),
            seconds if seconds > 1 << 32 => {
                errs.invalid(path, seconds, "may not specify a duration larger than 2^32 seconds");
            }
            _ => {}
        }
    }
    if let Some(bundle) = &part.cluster_trust_bundle {
        let path = format!("{path}.clusterTrustBundle");
        match (bundle.name.is_some(), bundle.signer_name.is_some()) {
            (true, true) => errs.invalid(&path, "", "only one of name and signerName may be used"),
            (false, false) => errs.required(&path, "either name or signerName must be specified"),
            _ => {}
        }
        selectors::validate_optional(bundle.label_selector.as_ref(), &format!("{path}.labelSelector"), errs);
        paths::validate_file_path(&bundle.path, &format!("{path}.path"), errs);
        check_unique(&bundle.path, errs);
    }
    if let Some(certificate) = &part.pod_certificate {
        let path = format!("{path}.podCertificate");
        net::validate_domain_prefixed_path(&certificate.signer_name, &format!("{path}.signerName"), errs);
        let types = ["ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519", "RSA3072", "RSA4096"];
        text::one_of(Some(&certificate.key_type), &types, format_args!("{path}.keyType"), errs);
        for (field, file) in [
            ("credentialBundlePath", &certificate.credential_bundle_path),
            ("keyPath", &certificate.key_path),
            ("certificateChainPath", &certificate.certificate_chain_path),
        ] {
            if let Some(file) = file.as_deref().filter(|file| !file.is_empty()) {
                paths::validate_file_path(file, &format!("{path}.{field}"), errs);
                check_unique(file, errs);
            }
        }
    }
}
