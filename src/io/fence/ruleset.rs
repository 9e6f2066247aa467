//! Notices when another program has changed the fence's tables.
//!
//! Each transaction of any program raises the ruleset's *generation*. While only the fence raises it, the tables are
//! unchanged. Otherwise, they are read and compared with their [`Fingerprint`].

use super::socket::{Refusal, Socket};
use super::table::{self, Fingerprint};
use super::wire::Batch;
use super::{Layout, MAX_ATTEMPTS};
use rustix::io::Errno;

/// The kernel's ruleset, as far as the fence knows it.
#[derive(Debug)]
pub(crate) struct Ruleset {
    socket: Socket,
    /// The generation after the fence's last transaction. `None`: another program has changed the ruleset since.
    generation: Option<u32>,
    /// The tables as they were after they were built.
    built: Fingerprint,
    is_verified: bool,
}

impl Ruleset {
    pub(crate) fn new(socket: Socket) -> Ruleset {
        Ruleset { socket, generation: None, built: Fingerprint::new(), is_verified: true }
    }

    /// The socket, for reading. A transaction on it looks like one of another program.
    pub(crate) fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    /// False if another transaction, maybe of this daemon, came before the built tables were read. They are then built
    /// again, but that is not reported as a repair.
    pub(crate) fn is_verified(&self) -> bool {
        self.is_verified
    }

    /// Whether another program may have changed the ruleset since the last transaction.
    pub(crate) fn may_be_changed(&mut self) -> bool {
        self.socket.generation().map_or(true, |generation| Some(generation) != self.generation)
    }

    /// Makes a transaction, on the condition that no other program has changed the ruleset. Otherwise, repeats it without
    /// that condition, and the next command checks the tables. `fill` must read the clock in each call, because the first
    /// attempt may have waited for a lock.
    pub(crate) fn commit(
        &mut self,
        layout: Layout,
        fill: impl Fn(&mut Batch, &Socket),
    ) -> Result<(), Refusal> {
        for generation in [self.generation, None] {
            let mut batch = Batch::for_tables(generation, layout.tables().families());
            fill(&mut batch, &self.socket);
            if batch.is_empty() {
                return Ok(());
            }
            match self.socket.commit(batch) {
                Err(Refusal { errno: Errno::RESTART, .. }) if generation.is_some() => self.generation = None,
                outcome => {
                    self.generation = if outcome.is_ok() { generation.map(next) } else { None };
                    return outcome;
                }
            }
        }
        Ok(())
    }

    /// Reads the tables. Returns false if they differ from those that were built. Ignores the elements of their sets.
    pub(crate) fn is_as_built(&mut self) -> Result<bool, Refusal> {
        self.generation = None;
        for _ in 0..MAX_ATTEMPTS {
            let generation = self.socket.generation()?;
            let fingerprint = table::fingerprint(&mut self.socket)?;
            if generation == self.socket.generation()? {
                let is_as_built = fingerprint.is_some_and(|found| !found.is_empty() && found == self.built);
                self.generation = is_as_built.then_some(generation);
                return Ok(is_as_built);
            }
        }
        // The ruleset is changing right now. The next renewal checks again.
        Ok(true)
    }

    /// Replaces the tables by those that `fill` creates, and remembers their fingerprint. If an interface disappears
    /// meanwhile, calls `fill` again.
    pub(crate) fn replace(
        &mut self,
        layout: Layout,
        mut fill: impl FnMut(&mut Batch, &Socket),
    ) -> Result<(), Refusal> {
        // If this fails, the next renewal builds the tables again.
        self.generation = None;
        self.built = Fingerprint::new();
        let before = self.socket.generation()?;
        let mut attempt = 1;
        while let Err(refusal) = self.remove_and(layout, &mut fill) {
            if !matches!(refusal.errno, Errno::NOENT | Errno::NODEV) || attempt == MAX_ATTEMPTS {
                return Err(refusal);
            }
            attempt += 1;
        }
        let fingerprint = table::fingerprint(&mut self.socket)?;
        // If the generation rose by more than one, another program may have changed the tables before they were read.
        self.is_verified = self.socket.generation()? == next(before);
        if self.is_verified {
            self.generation = Some(next(before));
            self.built = fingerprint.unwrap_or_default();
        }
        Ok(())
    }

    /// Removes the tables of all layouts. `fill` adds further changes to that transaction.
    pub(crate) fn remove_and(
        &mut self,
        layout: Layout,
        fill: impl FnOnce(&mut Batch, &Socket),
    ) -> Result<(), Refusal> {
        let mut batch = Batch::for_tables(None, layout.tables().families());
        table::remove(&mut batch, &mut self.socket);
        fill(&mut batch, &self.socket);
        self.socket.commit(batch)
    }
}

/// The generation after this one. The kernel skips 0, which means "any".
fn next(generation: u32) -> u32 {
    generation.wrapping_add(1).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_generation_skips_zero() {
        assert_eq!(next(7), 8);
        assert_eq!(next(u32::MAX), 1);
    }
}
