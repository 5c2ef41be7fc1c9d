//! The clients' view of the volume: a list to which each write appends its number. It knows no LSNs and no epochs.
//!
//! A write without an answer is unknown. It may be missing from one read and appear in a later one. Once it has been
//! acknowledged or read, it is in every read that begins afterwards.

#[derive(Default)]
pub struct Oracle {
    /// For each write, the length of `certain` when it began.
    began: Vec<usize>,
    /// The writes that were acknowledged or read, in the order in which that first happened.
    certain: Vec<usize>,
    longest_read: Vec<usize>,
}

impl Oracle {
    pub fn begin_write(&mut self) -> usize {
        self.began.push(self.certain.len());
        self.began.len() - 1
    }

    pub fn confirm(&mut self, write: usize) {
        if !self.certain.contains(&write) {
            self.certain.push(write);
        }
    }

    /// Returns the number of writes that a read must contain if it begins now.
    pub fn certain(&self) -> usize {
        self.certain.len()
    }

    /// Checks a read of the whole list.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn read(&mut self, list: &[usize], certain_at_begin: usize) -> Result<(), String> {
        self.judge(list, certain_at_begin)?;
        for &write in list.iter().skip(self.longest_read.len()) {
            self.confirm(write);
            self.longest_read.push(write);
        }
        Ok(())
    }

    fn judge(&self, list: &[usize], certain_at_begin: usize) -> Result<(), String> {
        if list
            .iter()
            .zip(&self.longest_read)
            .any(|(now, before)| now != before)
        {
            return Err("two reads contradict each other".to_owned());
        }
        let mut is_seen = vec![false; self.began.len()];
        // The list so far contains this many of the first certain writes.
        let mut complete = 0;
        for &write in list {
            if std::mem::replace(&mut is_seen[write], true) {
                return Err(format!("write {write} appears twice"));
            }
            if complete < self.began[write] {
                return Err(format!(
                    "write {} is missing before write {write}",
                    self.certain[complete]
                ));
            }
            complete += self.certain[complete..]
                .iter()
                .take_while(|&&certain| is_seen[certain])
                .count();
        }
        match complete < certain_at_begin {
            true => Err(format!("write {} is missing", self.certain[complete])),
            false => Ok(()),
        }
    }
}

#[test]
fn the_oracle_lets_only_unknown_writes_be_missing() {
    let mut oracle = Oracle::default();
    let acknowledged = oracle.begin_write();
    oracle.confirm(acknowledged);
    let (unknown, other) = (oracle.begin_write(), oracle.begin_write());
    assert_eq!(oracle.judge(&[acknowledged], 1), Ok(()));
    assert_eq!(oracle.judge(&[acknowledged, other, unknown], 1), Ok(()));
    for wrong in [
        &[][..],
        &[unknown, acknowledged],
        &[acknowledged, unknown, unknown],
    ] {
        assert!(oracle.judge(wrong, 1).is_err(), "{wrong:?}");
    }
    assert_eq!(oracle.read(&[acknowledged, unknown], 1), Ok(()));
    assert!(oracle.judge(&[acknowledged], oracle.certain()).is_err());
    assert!(oracle.judge(&[acknowledged, other], 1).is_err());
}
