//! Reed-Solomon erasure coding: a stripe of k data and m parity fragments survives the loss of any m of them.
//!
//! A [`Codec`] is a (k, m) code over one numbered generator matrix; [`Codec::get`] returns a cached one. The matrix is
//! part of the disk format, so every fragment header records its number, and an unknown number is refused.
//!
//! Parity is computed row by row: byte j of every parity fragment depends only on byte j of the data fragments. So the
//! writer encodes one cell (the same byte range of each fragment) at a time, while the bytes are in the CPU cache
//! ([`Codec::encode`]), and a reader that lacks a range rebuilds just that range ([`Codec::plan`], then
//! [`Plan::rebuild`]). Slices that are shorter than the cell, and data fragments that a short stripe does not have,
//! count as zeros. Neither encoding nor rebuilding allocates.
//!
//! The field arithmetic and its SIMD kernels come from the `reed-solomon-erasure` crate. This crate implements the
//! matrices, short stripes and the rebuilding of single fragments.

mod codec;
mod matrix;
mod rebuild_plan;

pub use codec::{Codec, ErasureError, MATRIX_VANDERMONDE, Shape, WIDTH_MAX};
pub use rebuild_plan::Plan;
