//! Predicts the table of an agent that is not running.

use watchfire_table::{HeapReader, HeapStorage, TableError, Writer, WriterOptions};
use watchfire_wire::{Actor, NodeId};

use super::publisher::Publisher;
use crate::origins::change::{OriginChange, Origins};

/// Returns the table that an agent publishes for `origins` before its first probe.
///
/// # Errors
///
/// Fails if the table cannot be created.
pub fn preview_table(origins: &Origins) -> Result<HeapReader, TableError> {
    const NAME: &str = "preview";
    let (node, home) = (NodeId::from_name(NAME), HeapStorage::new());
    let (epoch, boot) = (1, 1);
    let options = WriterOptions::new(Actor { node, epoch, boot }, NAME);
    let mut publisher = Publisher::new(Writer::open_in(home.clone(), &options, 0)?, NAME);
    let change = OriginChange::between(None, origins);
    let change = publisher
        .catalogue
        .expand_templates(&change)
        .unwrap_or(change);
    publisher.apply_origin_change(&change, 0);
    publisher.write_heartbeat(0);
    HeapReader::open(&home)
}
