//! The routes of `skiff storage`.

use crate::Route;
use skiff_storage::request::Request;
use skiff_storage::status::Status;

const PATH: &str = "/skiff/admin/storage";

pub static STATUS: Route<(), Status> = Route::get(PATH);
/// Returns lines that describe the machines after the change.
pub static CHANGE: Route<Request, Vec<String>> = Route::post(PATH);
