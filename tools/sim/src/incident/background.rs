//! Draws the permanent trouble of a site: broken origins, distances and tenants of unequal sizes.

use watchfire_testkit::SeededRng;

use super::Incident;
use super::event::Fault;
use super::site::{Defect, Origin, Site, draw_log_uniform};
use crate::clock::SECOND_US;
use crate::world::reach::Reach;

/// The maximum share of the origins that are dead, slow, flapping or flaky.
const BROKEN_SHARE_MAX: f64 = 0.3;
/// The share of the origins that answer some requests with errors.
const NOISY_SHARE: f64 = 0.1;
const TENANTS_MAX: u64 = 30;

impl Incident {
    /// Adds the background of this seed, and lets some of the failing origins hang after the handshake.
    #[must_use]
    pub fn with_background(mut self) -> Self {
        let rng = &mut SeededRng::new(self.seed).fork(13);
        let share = BROKEN_SHARE_MAX * rng.unit();
        // In half of the sites, all broken origins are of one kind.
        let only_kind = rng.chance(0.5).then(|| rng.index(4));
        let timing = self.site.timing;
        let limit_us = timing.timeout_check_us.unwrap_or(timing.inter_us) * 9 / 10;
        for origin in &mut self.site.origins {
            origin.service.round_trip_us = draw_log_uniform(rng, 1_000, 250_000);
            if !rng.chance(share) {
                continue;
            }
            let reach = [Reach::Error, Reach::Hangs, Reach::Refused, Reach::Dropped][rng.index(4)];
            match only_kind.unwrap_or_else(|| rng.index(4)) {
                0 => origin.defect = Some(Defect::Dead(reach)),
                1 => {
                    origin.defect = Some(Defect::Flapping(
                        reach,
                        draw_log_uniform(rng, 5, 120) * SECOND_US,
                    ))
                }
                2 => {
                    origin.service.processing_us = rng
                        .range(limit_us / 2, limit_us)
                        .saturating_sub(2 * origin.service.round_trip_us)
                }
                _ => origin.service.is_flaky = true,
            }
        }
        for pool in &mut self.site.pools {
            pool.tenant = draw_log_uniform(rng, 1, TENANTS_MAX);
        }
        for event in &mut self.events {
            if let Fault::Origins { reach, .. } = &mut event.fault
                && rng.chance(0.25)
            {
                *reach = Reach::Hangs;
            }
        }
        for origin in &mut self.site.origins {
            if rng.chance(NOISY_SHARE) {
                origin.errors_per_mille = draw_log_uniform(rng, 1, 50);
            }
        }
        self
    }

    /// Makes the dead, slow, flapping, flaky and noisy origins healthy.
    pub fn repair_background(&mut self) {
        for origin in &mut self.site.origins {
            origin.defect = None;
            origin.errors_per_mille = 0;
            origin.service.is_flaky = false;
            origin.service.processing_us = 0;
        }
    }
}

impl Origin {
    /// Returns the permanent trouble of this origin, if it has any.
    pub(super) fn describe_problem(&self) -> Option<String> {
        match self.defect {
            Some(Defect::Dead(reach)) => Some(format!("is dead ({reach:?})")),
            Some(Defect::Flapping(reach, us)) => {
                Some(format!("flaps every {} s ({reach:?})", us / SECOND_US))
            }
            None if self.service.is_flaky => Some("is flaky".to_owned()),
            None => (self.service.processing_us > 0).then(|| "is slow".to_owned()),
        }
    }
}

impl Site {
    /// Returns a line about the broken origins, unless there is none.
    pub(super) fn describe_background(&self) -> Option<String> {
        let all = self.origins.iter().enumerate();
        let broken = Vec::from_iter(all.filter_map(|(index, origin)| {
            Some(format!("s{index} {}", origin.describe_problem()?))
        }));
        match broken.len() {
            0 => None,
            1..=8 => Some(format!("Throughout, {}.", broken.join(", "))),
            count => Some(format!(
                "Throughout, {count} origins are dead, slow, flapping or flaky."
            )),
        }
    }
}
