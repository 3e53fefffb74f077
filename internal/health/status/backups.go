package status

import (
	"slices"
	"strings"
	"time"
)

// Backups describes the copies of a cluster's data, as a member's metadata has it.
type Backups struct {
	LastBackup time.Time // when the last successful backup began; zero if there is none
	Archive    *Archive  // nil while archiving is off
}

// An Archive describes a continuous archive.
type Archive struct {
	History string
	Point   uint64 // the last one; 0 if there is none
	Writer  string // the name of a member
	Every   time.Duration
	Exclude Exclusions

	Verified time.Time     // before which the archive has everything, or when archiving began
	Age      time.Duration // of Verified
	Behind   bool          // several points are overdue
	Holding  bool          // records are kept until they are archived
	Damaged  bool          // the latest point needs a new full backup; Break says why

	Lost, Breaks uint64 // records that the archive missed, and how often it missed anything
	BreakTime    time.Time
	Break        string // what happened last

	Paused time.Duration // for which points have delayed deliveries, in all

	Failure, Upkeep string // why the last point failed, and the last full backup or deletion
}

// Exclusions are the topics that an archive leaves out: names, and prefixes followed by "*".
type Exclusions []string

// Has reports whether they include a topic.
func (e Exclusions) Has(topic string) bool {
	return slices.ContainsFunc(e, func(name string) bool {
		prefix, wild := strings.CutSuffix(name, "*")
		return name == topic || (wild && strings.HasPrefix(topic, prefix))
	})
}
