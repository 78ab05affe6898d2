//! The files that pages load. They are part of the program, so the console needs no other host and no build step.

/// The styles of the frame, and of each feature's own templates.
pub const STYLE: &str = concat!(
    include_str!("../../templates/style.css"),
    include_str!("../../templates/files.css"),
    include_str!("../../templates/hardware.css"),
    include_str!("../../templates/people.css"),
);

/// The scripts below `/scripts/`, which are ES modules.
pub const SCRIPTS: &[(&str, &str)] = &[
    ("files.js", include_str!("../../scripts/files.js")),
    ("selection.js", include_str!("../../scripts/selection.js")),
    ("uploads.js", include_str!("../../scripts/uploads.js")),
    ("times.js", include_str!("../../scripts/times.js")),
];
