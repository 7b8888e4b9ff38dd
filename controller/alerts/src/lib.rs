//! Decides which alerts to send for a list of problems, and formats them for each receiver.
