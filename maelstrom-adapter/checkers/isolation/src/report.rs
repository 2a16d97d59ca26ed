//! The result of a check.

use std::fmt::{self, Display, Formatter};

use crate::{Anomaly, Model};

/// The anomalies found in a history.
///
/// `Display` explains one example of each anomaly, and lists the consistency models that are ruled out.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Report {
    pub(crate) findings: Vec<Finding>,
}

/// An anomaly, with an example.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The kind of anomaly.
    pub anomaly: Anomaly,
    /// The example's transactions, as indices into the history. For a cycle, they are in dependency order.
    pub transactions: Vec<usize>,
    /// The number of occurrences. Always 1 for cycles, because the search returns only one short cycle.
    pub count: usize,
    /// A multi-line description of the example's transactions and why they are anomalous.
    pub explanation: String,
}

impl Report {
    /// Returns all anomalies, each with an example.
    ///
    /// A cycle is omitted if a more severe one rules out the same models.
    #[must_use]
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Returns the anomalies that `model` forbids.
    pub fn violations(&self, model: Model) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |finding| model.forbids(finding.anomaly))
    }

    /// Returns whether `model` allows all anomalies that were found. Some violations [cannot be
    /// detected](crate#limitations).
    #[must_use]
    pub fn allows(&self, model: Model) -> bool {
        self.violations(model).next().is_none()
    }

    /// Returns the weakest consistency models that are ruled out. Any model that implies one of them is also
    /// ruled out.
    #[must_use]
    pub fn ruled_out(&self) -> Vec<Model> {
        let ruled_out: Vec<_> = Model::all().filter(|model| !self.allows(*model)).collect();
        let is_weakest =
            |model: &Model| !ruled_out.iter().any(|other| other != model && model.includes(*other));
        ruled_out.iter().copied().filter(is_weakest).collect()
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.findings.is_empty() {
            return write!(f, "no anomalies: the history may be strict-serializable");
        }
        for finding in &self.findings {
            writeln!(f, "{finding}")?;
        }
        let ruled_out: Vec<_> = self.ruled_out().iter().map(Model::to_string).collect();
        write!(f, "This rules out {}, and all stronger models.", ruled_out.join(", "))
    }
}

impl Display for Finding {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.anomaly, self.anomaly.meaning())?;
        if self.count > 1 {
            write!(f, "; first of {} occurrences:", self.count)?;
        }
        write!(f, "\n{}", self.explanation)
    }
}
