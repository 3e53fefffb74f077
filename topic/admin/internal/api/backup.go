package api

// BackupError is the HTTP trailer that says why a backup is incomplete.
const BackupError = "Backup-Error"

// RestoredBackup is the response to a restore.
type RestoredBackup struct {
	Topics  []string `json:"topics"`
	Skipped int64    `json:"skipped,omitempty"`  // removed records that consumer groups were moved past
	LeftOut []string `json:"left_out,omitempty"` // topics that only earlier backups of the chain have
}

// An Upload is a restore whose files are sent in pieces.
type Upload struct {
	ID       string   `json:"id"`
	Received int64    `json:"received"` // bytes
	Done     bool     `json:"done,omitempty"`
	Topics   []string `json:"topics,omitempty"`   // that were restored
	Skipped  int64    `json:"skipped,omitempty"`  // as in RestoredBackup
	LeftOut  []string `json:"left_out,omitempty"` // as in RestoredBackup
}
