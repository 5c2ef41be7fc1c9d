//! The newest configuration and statistics of a volume. An older version is deleted only when a newer one exists.

use quorum::values::{SavedValue, ValueName, ValueVersion};

use crate::{ArchiveError, Inventory, Result, VolumeArchive};

fn object_name(name: ValueName, ValueVersion { epoch, number }: ValueVersion) -> String {
    format!("values/{}.{epoch:016X}.{number:016X}", name.as_str())
}

/// Returns the versions of a value, oldest first.
fn versions(inventory: &Inventory, name: ValueName) -> Vec<ValueVersion> {
    let prefix = format!("values/{}.", name.as_str());
    let parse = |object: &str| {
        let (epoch, number) = object.strip_prefix(&prefix)?.split_once('.')?;
        Some(ValueVersion {
            epoch: u64::from_str_radix(epoch, 16).ok()?,
            number: u64::from_str_radix(number, 16).ok()?,
        })
    };
    inventory
        .objects
        .keys()
        .filter_map(|object| parse(object))
        .collect()
}

impl VolumeArchive {
    /// Archives a value, unless this or a newer version is there.
    ///
    /// # Errors
    /// The store fails.
    pub async fn upload_value(&self, name: ValueName, saved: SavedValue) -> Result<()> {
        let archived = versions(&self.list("values").await?, name);
        if archived.last() < Some(&saved.version) {
            self.create(&object_name(name, saved.version), saved.content)
                .await?;
        }
        for older in archived.into_iter().filter(|version| *version < saved.version) {
            // A store may forbid deletions. Retention reports that.
            if self.delete(&object_name(name, older)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the newest version of a value, or the default if there is none.
    ///
    /// # Errors
    /// The store fails, or the object is damaged.
    pub async fn value(&self, name: ValueName) -> Result<SavedValue> {
        let mut replaced = None;
        while let Some(version) = versions(&self.list("values").await?, name).pop() {
            match self.get(&object_name(name, version)).await {
                Err(ArchiveError::Missing(_)) if replaced < Some(version) => replaced = Some(version),
                content => {
                    return Ok(SavedValue {
                        version,
                        content: content?.into(),
                    });
                }
            }
        }
        Ok(SavedValue::default())
    }
}
