package release

// What fixtures have since release 0.6.0, with cluster version 8. It was written before the stages
// of version6.go, so Version6Backup and the archive's points hold it.
//
// The Journal named LedMachine was loaded with Command(0). Its leader, with LeaderToken, proposed
// Command(1) before a snapshot and Command(2) after it.
const (
	LedMachine  = "led"
	LeaderToken = 7
)

// Version8File is an empty file beside the data directories of such fixtures.
const Version8File = "version8"
