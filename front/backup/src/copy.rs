//! Copies a tree from one session to another.

use anyhow::bail;
use corten_cli::printable;
use corten_transfer::{CHUNK_BYTES, Client, Item, Listed, Pass, Place};

use crate::progress::Progress;

/// Sends the files of a place to a destination that has begun to receive a tree, and finishes that.
pub(crate) fn send(source: &Client, place: &Place, destination: &Client, progress: &Progress) -> anyhow::Result<()> {
    source.open(vec![place.clone()])?;
    source.list(0, Pass::Live, i64::MIN)?;
    loop {
        let batch = source.next()?;
        let mut items = Vec::new();
        let mut pending = 0;
        for item in batch.items {
            let (entry, mut content) = match item {
                Listed::Entry(entry, content) => (entry, content),
                Listed::Unreadable(why) => bail!("cannot read {}", printable(&why)),
                Listed::Mount(path) => bail!("another file system is mounted at {}", printable(&path)),
            };
            items.push(Item::Entry(entry.clone()));
            let mut offset = 0;
            while offset < entry.size {
                let read = || source.read(&entry, offset).map(|chunk| (chunk.bytes, chunk.hole.0));
                let (chunk, hole) = content.take().map_or_else(read, |bytes| Ok((bytes, 0)))?;
                offset += chunk.len() as u64 + hole;
                pending += chunk.len();
                progress.add(chunk.len() as u64 + hole);
                items.push(Item::Content(chunk));
                items.extend((hole > 0).then_some(Item::Hole(hole)));
                if pending >= CHUNK_BYTES {
                    destination.write(std::mem::take(&mut items))?;
                    pending = 0;
                }
            }
        }
        destination.write(items)?;
        if batch.is_last {
            return finish(destination);
        }
    }
}

/// Makes the received tree durable.
pub(crate) fn finish(destination: &Client) -> anyhow::Result<()> {
    destination.finish()?.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
    Ok(())
}
