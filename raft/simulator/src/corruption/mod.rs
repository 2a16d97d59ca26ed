//! Corrupts the servers' files, but leaves an intact copy of everything that they must repair.
//!
//! | file | |
//! |---|---|
//! | `places` | chooses a defect |
//! | `copies` | finds the intact copies on all disks |
//! | `repairs` | applies defects, and tracks their repair |

pub mod copies;
pub mod places;
pub mod repairs;
