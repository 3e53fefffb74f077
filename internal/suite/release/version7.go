package release

// What fixtures have since release 0.5.0, with cluster version 7. It was written before the stages
// of version6.go, so Version6Backup and the archive's points have backup format 4.
//
// The queue Queue of LettersTopic has rejected its three records. The first dead letter waits, the
// second was discarded, and the third was redriven. The archive has the cluster's label.
const (
	LettersTopic     = "letters"
	DeadLettersTopic = "letters-dead"
	Letters          = 3
)

// Version7File is an empty file beside the data directories of such fixtures.
const Version7File = "version7"
