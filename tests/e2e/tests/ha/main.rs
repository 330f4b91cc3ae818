//! End-to-end tests of the control plane's durability: several servers, external etcd, the etcd API, backup and repair.

#![cfg(test)]

mod availability;
mod backup;
mod ca_rotation;
mod chaos;
mod cluster_backup;
mod encryption;
mod etcd_api;
mod external_etcd;
mod full_disk;
mod images;
mod maintenance;
mod manual;
mod objects;
mod recovery;
mod repair;
mod replicated;
mod revocation;
mod servers;
mod upgrade;
