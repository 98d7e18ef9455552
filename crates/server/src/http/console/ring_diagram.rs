//! Draws the ring. Partitions run clockwise from the top in token order. Each has one band per replica, with
//! the first replica outermost.

use std::collections::BTreeMap;
use std::f64::consts::TAU;
use std::fmt::Write as _;

use maud::{Markup, html};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{ClusterStatus, MemberState, MemberStatus};
use stator_core::ring::Ring;
use stator_core::ring::view::View;
use stator_core::token::Partition;

use super::format;

const SIZE: f64 = 400.0;
const CENTRE: f64 = SIZE / 2.0;
/// The radius of the outermost band's centre line.
const OUTER_RADIUS: f64 = 172.0;
/// The total width of all bands.
const BANDS_WIDTH: f64 = 84.0;
const GAP: f64 = 2.0;
/// The radius of the marker on moving partitions.
const MOVING_RADIUS: f64 = 190.0;
/// Above this many partitions, only the outer band is drawn, because the inner bands would be too small to
/// see.
const MAX_PARTITIONS_ALL_BANDS: u32 = 512;
/// Above this many partitions, the diagram is omitted.
const MAX_PARTITIONS_DRAWN: u32 = 2048;

pub(super) struct RingDiagram<'a> {
    pub(super) ring: &'a Ring,
    pub(super) cluster: &'a ClusterStatus,
    pub(super) view: &'a View,
    pub(super) selected: Option<Partition>,
}

impl RingDiagram<'_> {
    pub(super) fn draw(&self) -> Markup {
        let partitions = self.ring.partitions.get();
        if partitions > MAX_PARTITIONS_DRAWN {
            return html! {
                p class="notice" { "The ring has " (partitions) " partitions: too many to draw." }
            };
        }
        let members = &self.cluster.members;
        let colours =
            members.iter().map(|member| (member.id, format::colour(members, member.id))).collect();
        let down = self.cluster.members.iter().filter(|m| m.state == MemberState::Down).count();
        html! {
            svg class="wheel" viewBox={ "0 0 " (SIZE) " " (SIZE) } {
                title { "Owners of the partitions: one band for each replica, the first on the outside" }
                @for partition in self.ring.partitions.all() { (self.partition(partition, &colours)) }
                @if let Some(selected) = self.selected { (self.outline(selected)) }
                text class="wheel-title" x=(CENTRE) y="188" { "ring " (self.ring.version.0) }
                text x=(CENTRE) y="208" { (partitions) " partitions" }
                text x=(CENTRE) y="226" {
                    (self.ring.members.len()) @if self.ring.members.len() == 1 { " node" } @else { " nodes" }
                    @if down > 0 { tspan class="bad" { ", " (down) " down" } }
                }
            }
        }
    }

    fn partition(&self, partition: Partition, colours: &BTreeMap<NodeId, String>) -> Markup {
        let owners = &self.ring.table[partition.index()];
        let names: Vec<&str> = owners.iter().map(|owner| self.name(*owner)).collect();
        let bands =
            if self.ring.partitions.get() > MAX_PARTITIONS_ALL_BANDS { 1 } else { owners.len() };
        let width = (BANDS_WIDTH / bands.max(1) as f64).min(26.0);
        let is_moving = self.view.is_moving(partition);
        // A tab stop per partition would be too many; keyboard users enter the partition number instead.
        html! {
            a href={ "/console/ring?partition=" (partition.get()) } tabindex="-1" {
                title {
                    "partition " (partition.get()) ": " (names.join(", "))
                    @if is_moving { ", moving" }
                }
                @for (band, owner) in owners.iter().take(bands).enumerate() {
                    path class={ "band w" (bands) " " (colours.get(owner).map_or("c-none", String::as_str)) @if self.is_down(*owner) { " down" } }
                        stroke-width=(round(width - GAP))
                        d=(self.arc(partition, OUTER_RADIUS - width * band as f64)) {}
                }
                @if is_moving { path class="moving" d=(self.arc(partition, MOVING_RADIUS)) {} }
            }
        }
    }

    /// Draws an outline around a partition.
    fn outline(&self, partition: Partition) -> Markup {
        let (from, to) = self.angles(partition);
        let (outer, inner) = (OUTER_RADIUS + 15.0, OUTER_RADIUS - BANDS_WIDTH + 12.0);
        let mut path = String::new();
        for (command, radius, angle) in
            [("M", outer, from), ("L", outer, to), ("L", inner, to), ("L", inner, from)]
        {
            let (x, y) = point(radius, angle);
            // Writing to a string can't fail.
            let _ = write!(path, "{command}{x:.1} {y:.1}");
        }
        path.push('Z');
        html! { path class="selected" d=(path) {} }
    }

    fn arc(&self, partition: Partition, radius: f64) -> String {
        let (from, to) = self.angles(partition);
        let ((x0, y0), (x1, y1)) = (point(radius, from), point(radius, to));
        let large = u8::from(to - from > TAU / 2.0);
        format!("M{x0:.1} {y0:.1}A{radius:.1} {radius:.1} 0 {large} 1 {x1:.1} {y1:.1}")
    }

    /// The angles where a partition begins and ends, with a gap before the next one.
    fn angles(&self, partition: Partition) -> (f64, f64) {
        let span = TAU / f64::from(self.ring.partitions.get());
        let from = span * f64::from(partition.get());
        let gap = (span * 0.1).clamp(0.0005, 0.01);
        (from, from + span - gap)
    }

    fn member(&self, node: NodeId) -> Option<&MemberStatus> {
        self.cluster.members.iter().find(|member| member.id == node)
    }

    fn name(&self, node: NodeId) -> &str {
        self.member(node).map_or("?", |member| &member.name)
    }

    fn is_down(&self, node: NodeId) -> bool {
        let is_down = |member: &MemberStatus| {
            matches!(member.state, MemberState::Down | MemberState::Removed)
        };
        self.member(node).is_none_or(is_down)
    }
}

/// A point on a circle. Angles begin at the top and grow clockwise.
fn point(radius: f64, angle: f64) -> (f64, f64) {
    (CENTRE + radius * angle.sin(), CENTRE - radius * angle.cos())
}

fn round(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}
