//! What several measurements of one figure come to.

/// The median of some figures, the least and the greatest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) least: f64,
    pub(crate) most: f64,
    /// The first and the third quartile. One stalled repeat of five does not move them.
    pub(crate) quartiles: (f64, f64),
}

impl Spread {
    pub(crate) fn of(mut figures: Vec<f64>) -> Self {
        figures.sort_by(f64::total_cmp);
        let at = |place: usize| figures.get(place).copied().unwrap_or(f64::NAN);
        let last = figures.len().saturating_sub(1);
        Self {
            median: at(figures.len() / 2),
            least: at(0),
            most: at(last),
            quartiles: (at(last / 4), at(last - last / 4)),
        }
    }

    pub(crate) fn shown(self, digits: usize) -> String {
        let Self {
            median,
            least,
            most,
            ..
        } = self;
        if (least - most).abs() < f64::EPSILON {
            return format!("{median:.digits$}");
        }
        format!("{median:.digits$} ({least:.digits$}–{most:.digits$})")
    }
}
