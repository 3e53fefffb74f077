package release

import (
	"time"

	"github.com/stelelog/stele"
)

// What fixtures have since release 0.4.0, with cluster version 6. It was written in three
// stages, and the archive has a point after each:
//
//	                   stage 1         stage 2                    stage 3
//	MailTopic          Few/2 records   Few records
//	its queue Queue    0 acknowledged  1 snoozed, 2 canceled      paused
//	MailGroup          at offset 1     at offset 6                moved to 3 by SeekGroup
//	keys in MailStore  draft/1         and draft/2                only sent, after DeletePrefix
//	its scheduler      WaitingID       and DigestID, with Repeat  WaitingID canceled
//
// Each key is its own value. Both items hold Record(DigestTopic, 0, 0).
const (
	MailTopic   = "mail"
	MailGroup   = "indexer"
	MailStore   = "mail"
	SnoozeFor   = 6 * 24 * time.Hour
	DigestTopic = "digests"
	DigestID    = "digest"
	DigestCron  = "0 3 * * *"
)

// Files beside the data directories. The archive and the backup hold all topics, with the
// same gaps as WholeIncrement. The cluster stopped without disabling its archive.
const (
	ArchiveDir     = "archive"
	PointsFile     = "points"       // the number of each stage's point, one per line
	Version6Backup = "version6.bak" // a full backup after the last stage
)

// MailConfig is the configuration of the queue of MailTopic. EnsureQueue added MaxRetryDelay in stage 2.
var MailConfig = stele.QueueConfig{Visibility: time.Minute, MaxRetryDelay: time.Hour}
