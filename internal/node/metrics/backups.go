package metrics

import "github.com/stelelog/stele/internal/health/status"

// Backups covers the cluster's backups and its continuous archive. All members report the same.
var Backups = Table[status.Backups]{
	Gauge("backup_last_success_timestamp_seconds", "Unix time at which the last successful backup began, or 0.", func(b status.Backups) int64 {
		return max(b.LastBackup.Unix(), 0)
	}),
	Flag("archive_enabled", "1 if the cluster is archived. Otherwise the other archive metrics are 0.", func(b status.Backups) bool {
		return b.Archive != nil
	}),
	Gauge("archive_age_seconds", "Age of the last verified point: the writes that a restore would lack.",
		ofArchive(func(a *status.Archive) float64 {
			return a.Age.Seconds()
		})),
	Flag("archive_behind", "1 if the age of the archive exceeds one minute or three intervals, whichever is longer.",
		ofArchive(func(a *status.Archive) bool { return a.Behind })),
	Flag("archive_holding", "1 while records are kept until they are archived.", ofArchive(func(a *status.Archive) bool { return a.Holding })),
	Flag("archive_upkeep_failing", "1 if the last full backup or deletion of old objects failed.", ofArchive(func(a *status.Archive) bool {
		return a.Upkeep != ""
	})),
	Counter("archive_lost_records_total", "Records that were removed before they were archived.",
		ofArchive(func(a *status.Archive) uint64 { return a.Lost })),
	Counter("archive_breaks_total", "Losses of records, tombstones or objects, and unplanned new histories.",
		ofArchive(func(a *status.Archive) uint64 { return a.Breaks })),
	Counter("archive_paused_seconds_total", "Time for which points have paused the delivery of transactions.",
		ofArchive(func(a *status.Archive) float64 {
			return a.Paused.Seconds()
		})),
}

func ofArchive[T any](value func(*status.Archive) T) func(status.Backups) T {
	return func(b status.Backups) (none T) {
		if b.Archive == nil {
			return none
		}
		return value(b.Archive)
	}
}
