//! Counter groups whose definition also provides the metric names and help texts, so that every
//! counter is exported.

/// The name, description and value of one counter, for metrics and `status --json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter {
    /// The stable name, without the `watchfire_` prefix and the `_total` suffix.
    pub name: &'static str,
    /// The metric's help text, which describes what is counted.
    pub help: &'static str,
    /// The count since the agent started.
    pub count: u64,
    /// The labelled metric that this counter is part of, or `None` for a standalone counter.
    pub family: Option<MetricFamily>,
}

/// Identifies one counter within a labelled metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricFamily {
    /// The metric name that all counters of the family share.
    pub name: &'static str,
    /// The name of the label that distinguishes the counters.
    pub label: &'static str,
    /// The label value of this counter.
    pub value: &'static str,
}

impl Counter {
    /// Creates a counter without a label.
    #[must_use]
    pub const fn new(name: &'static str, help: &'static str, count: u64) -> Self {
        Self {
            name,
            help,
            count,
            family: None,
        }
    }
}

/// Defines a struct of `u64` counters and a method that returns them as [`Counter`]s. A field's doc
/// comment becomes the metric's help text. The metric's name is the group's prefix followed by the
/// field name, unless the field specifies one with `as "name"`.
macro_rules! counters {
    (
        $(#[doc = $about:literal])*
        pub struct $group:ident as $prefix:literal {
            $( $(#[doc = $help:literal])+ pub $field:ident: u64 $(as $name:literal)?, )*
        }
    ) => {
        $(#[doc = $about])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $group {
            $( $(#[doc = $help])+ pub $field: u64, )*
        }

        impl $group {
            /// Returns every counter of this group, with its metric name and help text.
            pub fn iter_counters(&self) -> impl Iterator<Item = $crate::counters::Counter> {
                [$( $crate::counters::Counter::new(
                    $crate::counters::counters!(@name $prefix $field $($name)?),
                    concat!($($help),+),
                    self.$field,
                ) ),*]
                .into_iter()
            }
        }
    };
    (@name $prefix:literal $field:ident) => { concat!($prefix, stringify!($field)) };
    (@name $prefix:literal $field:ident $name:literal) => { $name };
}
pub(crate) use counters;
