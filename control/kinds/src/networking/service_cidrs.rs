//! ServiceCIDR strategy.

use std::net::IpAddr;

use corten_api::api::networking::v1::ServiceCIDR;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{InitialStatus, Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, Subresource, net, text};

pub(crate) struct ServiceCidrs;

impl Kind for ServiceCidrs {
    type Object = ServiceCIDR;

    const NAMES: Names<'static> = names_of::<ServiceCIDR>("servicecidr");
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const INITIAL_STATUS: InitialStatus = InitialStatus::Absent;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("CIDRs"), AGE];
    const GENERATION: bool = true;

    fn cells(cidr: &ServiceCIDR, _now: Timestamp) -> Vec<Value> {
        vec![ranges(cidr).join(",").into()]
    }

    fn validate(cidr: &ServiceCIDR, old: Option<&ServiceCIDR>, errs: &mut FieldErrors) {
        let ranges = ranges(cidr);
        if let Some(old) = old {
            let before = self::ranges(old);
            // A second IP family may be added.
            let grown = before.len() == 1 && ranges.len() == 2 && ranges.first() == before.first();
            if !grown && ranges != before {
                text::invalid_value(&ranges, "field is immutable", "spec.cidrs", errs);
            }
            if !grown {
                return;
            }
        }
        match ranges.len() {
            0 => errs.required("spec.cidrs", "at least one CIDR required"),
            1 | 2 => {}
            _ => text::invalid_value(&ranges, "may only hold up to 2 values", "spec.cidrs", errs),
        }
        let parsed: Vec<(IpAddr, u8)> = ranges
            .iter()
            .enumerate()
            .filter_map(|(index, text)| {
                let path = format!("spec.cidrs[{index}]");
                let Some((address, length)) = net::parse_cidr(text) else {
                    errs.invalid(path, text, net::INVALID_CIDR);
                    return None;
                };
                if format!("{}/{length}", net::network(address, length)) != *text {
                    let why = "must be in canonical form";
                    errs.invalid(path, text, why);
                }
                Some((address, length))
            })
            .collect();
        if let [first, second] = parsed[..]
            && first.0.is_ipv4() == second.0.is_ipv4()
        {
            let why = "may specify no more than one IP for each IP family, i.e [\"192.168.0.0/24\", \"2001:db8::/64\"]";
            text::invalid_value(&ranges, why, "spec.cidrs", errs);
        }
    }
}

fn ranges(cidr: &ServiceCIDR) -> Vec<String> {
    cidr.spec.as_ref().and_then(|spec| spec.cidrs.clone()).unwrap_or_default()
}
