package api

// BackupError is the HTTP trailer that says why a backup is incomplete.
const BackupError = "Backup-Error"

// RestoredBackup is the response to a restore.
type RestoredBackup struct {
	Topics []string `json:"topics"`
}
