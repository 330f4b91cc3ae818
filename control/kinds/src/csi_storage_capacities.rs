//! CSIStorageCapacity strategy.

use corten_api::api::storage::v1::CSIStorageCapacity;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::selector::Labels;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::table::{NAME, column};
use crate::{ColumnHead, quantities, text};

pub(crate) struct CsiStorageCapacities;

impl Kind for CsiStorageCapacities {
    type Object = CSIStorageCapacity;

    const NAMES: Names<'static> = names_of::<CSIStorageCapacity>("csistoragecapacity");
    const UNCONDITIONAL_UPDATE: bool = false;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("StorageClassName"), column("Capacity")];

    fn cells(capacity: &CSIStorageCapacity, _now: Timestamp) -> Vec<Value> {
        vec![
            capacity.storage_class_name.clone().into(),
            capacity.capacity.as_ref().map_or_else(|| "<unset>".to_owned(), quantities::canonical).into(),
        ]
    }

    fn validate(capacity: &CSIStorageCapacity, old: Option<&CSIStorageCapacity>, errs: &mut FieldErrors) {
        if let Some(selector) = &capacity.node_topology
            && let Err(error) = Labels::from_selector(selector)
        {
            errs.invalid("nodeTopology", error.0, "invalid label selector");
        }
        text::subdomain(&capacity.storage_class_name, "storageClassName", errs);
        for (field, amount) in [("capacity", &capacity.capacity), ("maximumVolumeSize", &capacity.maximum_volume_size)]
        {
            if let Some(amount) = amount {
                quantities::validate_quantity("storage", amount, field, errs);
            }
        }
        let Some(old) = old else { return };
        text::unchanged(&capacity.node_topology, &old.node_topology, "nodeTopology", errs);
        text::unchanged(&capacity.storage_class_name, &old.storage_class_name, "storageClassName", errs);
    }
}
