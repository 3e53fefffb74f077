package stele

import (
	"context"
	"time"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Types for quarantined data; see [Node.Quarantine].
type (
	// Quarantined describes a directory in quarantine: its name (Dir), the Reason, its size in
	// Bytes, its partition Logs and the Fate of its topic. Kept is the error of the last
	// attempt to remove it, if any.
	//
	// Methods: [storage.QuarantinedDir.Held].
	Quarantined = topic.Quarantined
	// QuarantineReason records why (Kind and Text) and when (At) a directory was quarantined.
	QuarantineReason = storage.Reason
	// QuarantineKind classifies a QuarantineReason.
	//
	// Methods: [storage.ReasonKind.HeldForPerson].
	QuarantineKind = storage.ReasonKind
	// QuarantinedLog describes the log of one Partition and Replica in a quarantined directory,
	// with its size in Bytes and its Start offset.
	QuarantinedLog = storage.QuarantinedLog
	// Fate is the state of a quarantined directory's topic in the local metadata, which may be
	// stale.
	Fate = topic.Fate
	// QuarantineSource selects a log in quarantine by Dir and Partition. From is the first
	// offset to read. Replica chooses among several logs, by default the longest.
	QuarantineSource = topic.QuarantineSource
	// QuarantineReader reads the records of a log in quarantine. It is not safe for concurrent
	// use and must be closed.
	//
	// Methods: [topic.QuarantineReader.Close], [topic.QuarantineReader.Incarnation],
	// [topic.QuarantineReader.Offset], [topic.QuarantineReader.Records],
	// [topic.QuarantineReader.Skip], [topic.QuarantineReader.Source].
	QuarantineReader = topic.QuarantineReader
	// ReadRecord embeds a Record and adds its Offset.
	//
	// Methods: [record.Record.Size].
	ReadRecord = topic.ReadRecord
	// AdoptConfig configures [Adopt]. It requires the node's Dir, the Entry to adopt (relative
	// to Dir), and the Topic and Incarnation that it belongs to. DryRun only verifies. Its fields are declared
	// in [topic.AdoptConfig].
	AdoptConfig = topic.AdoptConfig
	// Adopted is the result of [Adopt]: the directory's new name (Dir) and its Logs.
	Adopted = storage.Adopted
	// AdoptError reports that Adopt found an invalid or contradicted Field. Nothing was
	// changed.
	AdoptError = storage.AdoptError
	// RestoreConfig configures [Node.RestoreQuarantined]. Its fields are declared in [topic.RestoreConfig].
	//
	//	Dirs     quarantined directories of one topic incarnation
	//	Topic    name of the new topic
	//	Config   its configuration; Partitions is needed if the old topic is deleted
	//	Partial  accepts missing or corrupt partitions
	//	Resume   continues an interrupted restore
	RestoreConfig = topic.RestoreConfig
	// Restored is the result of a restore: the new Topic, its number of Records, and details
	// for its Partitions.
	Restored = topic.Restored
	// RestoredPartition holds the number of Records readable in one Partition, the number
	// Restored, and the ranges that were Lost.
	RestoredPartition = topic.RestoredPartition
	// LostRange is an unreadable range of offsets in a quarantined log, From inclusive and To
	// exclusive. To is NoOffset if the range extends to the end.
	LostRange = topic.LostRange

	// QuarantineDamageError reports that a quarantined log is unreadable from Offset on. The
	// outcome is Refused.
	QuarantineDamageError = topic.QuarantineDamageError
	// ReclaimError reports the Reason why a quarantined directory was not removed. The outcome
	// is Retry for [ReclaimUnconfirmed] and [ReclaimBusy], and otherwise Refused.
	ReclaimError = topic.ReclaimError
	// RestoreError reports the Reason why a restore failed. The outcome is Unknown for
	// [RestoreInterrupted], and otherwise Refused.
	RestoreError = topic.RestoreError
	// ConfirmError reports the Reason why a quorum did not confirm that data is obsolete. The
	// outcome is Retry.
	ConfirmError = metastore.ConfirmError
)

// States of a quarantined directory's topic in the local metadata.
const (
	FateDeleted Fate = topic.FateDeleted // the topic was deleted
	FateLives   Fate = topic.FateLives   // the topic exists
	FateUnknown Fate = topic.FateUnknown // the topic incarnation is unknown
	FateNone    Fate = topic.FateNone    // the directory's name is not that of a topic
	FateUnread  Fate = topic.FateUnread  // the metadata has not caught up
)

// Values of ReclaimError.Reason.
const (
	ReclaimNameless    = topic.QuarantineNameless    // the directory's name identifies no topic incarnation
	ReclaimUnknown     = topic.QuarantineUnknown     // the incarnation is unknown, so its deletion cannot be confirmed
	ReclaimLives       = topic.QuarantineLives       // the topic exists
	ReclaimForeign     = topic.QuarantineForeign     // the directory's INCARNATION file contradicts its name
	ReclaimUnconfirmed = topic.QuarantineUnconfirmed // no quorum has confirmed the deletion yet
	ReclaimBusy        = topic.QuarantineBusy        // the directory is being read
)

// Values of RestoreError.Reason.
const (
	RestoreNothing     = topic.RestoreNothing     // the directories contain no log
	RestoreMixed       = topic.RestoreMixed       // they belong to different topic incarnations
	RestoreLost        = topic.RestoreLost        // data is corrupt or missing, and Partial is not set
	RestoreUncounted   = topic.RestoreUncounted   // the partition count is unknown: set Config.Partitions or Partial
	RestoreDiffers     = topic.RestoreDiffers     // the target topic holds other records
	RestoreInterrupted = topic.RestoreInterrupted // continue with Resume
)

// ErrNotQuarantined reports that no directory of that name is in quarantine. The outcome is
// Refused.
var ErrNotQuarantined = storage.ErrNotQuarantined

// Quarantine lists the directories that this node keeps but does not serve, sorted by name. It
// contacts no other node. Errors have the outcome Retry.
//
// The data of a deleted topic is removed after Config.QuarantineGrace. Other directories stay
// until an operator acts: see [Node.ReadQuarantined], [Node.RestoreQuarantined] and
// [Node.ReclaimQuarantined].
func (n *Node) Quarantine(ctx context.Context) ([]Quarantined, error) {
	p, err := n.servingLocally(ctx, "Node.Quarantine")
	if err != nil {
		return nil, err
	}
	return p.topics.Quarantine(ctx)
}

// ReadQuarantined opens a log in quarantine. The reader returns the records that this node had
// applied, in order, and stops at corrupt data with a *QuarantineDamageError. It changes
// nothing and contacts no other node. The directory cannot be removed until the reader is
// closed.
//
// The error is ErrNotQuarantined, or a disk error with the outcome Retry.
func (n *Node) ReadQuarantined(ctx context.Context, from QuarantineSource) (*QuarantineReader, error) {
	p, err := n.servingLocally(ctx, "Node.ReadQuarantined")
	if err != nil {
		return nil, err
	}
	return p.topics.ReadQuarantined(ctx, from)
}

// RestoreQuarantined copies the records of quarantined logs on this node to a new, replicated
// topic. It preserves their partitions, order, keys, values, headers and timestamps, and leaves
// the directories in place. The result describes the progress even after an error.
//
// If the old topic is deleted or unknown, set cfg.Config.Partitions or cfg.Partial. After
// [RestoreInterrupted], call it again with cfg.Resume.
//
//	Refused  *RestoreError, ErrNotQuarantined, ErrTopicExists, *InvalidError
//	Retry    a disk error or the end of ctx, before anything was created
//	Unknown  *RestoreError with RestoreInterrupted, or the topic may have been created
func (n *Node) RestoreQuarantined(ctx context.Context, cfg RestoreConfig) (Restored, error) {
	if _, err := n.servingAsMember(ctx, "Node.RestoreQuarantined"); err != nil {
		return Restored{}, err
	}
	return request(ctx, n, "Node.RestoreQuarantined", func(p *parts) (Restored, error) { return p.topics.RestoreQuarantined(ctx, cfg) })
}

// ReclaimQuarantined permanently removes the quarantined directory with the full name dir, even
// one that is kept for an operator. A majority of the metadata voters must confirm that the
// topic was deleted. For a single replica, they and its raft group must confirm its removal.
//
// The deletion of an unknown topic incarnation cannot be confirmed, and neither can any after a
// forced recovery, until [Node.EndHold]. Such a directory can be moved or removed by hand while
// the node is stopped.
//
// The error is a *ReclaimError, ErrNotQuarantined, or a disk error with the outcome Retry.
func (n *Node) ReclaimQuarantined(ctx context.Context, dir string) (Reclaimed, error) {
	p, err := n.servingLocally(ctx, "Node.ReclaimQuarantined")
	if err != nil {
		return Reclaimed{}, err
	}
	return withVersion(ctx, n, p, func() (Reclaimed, error) { return p.topics.ReclaimQuarantined(ctx, dir) })
}

// Adopt assigns a topic directory that has lost its INCARNATION file to the topic and
// incarnation given in cfg. A node quarantines such a directory and never adopts it
// automatically. The node must be stopped. Adopt first checks cfg against the directory's name,
// every log frame and batch, and the node's journal; see [storage.Adopt].
//
// The directory is not served again, because it may lack entries that its replica acknowledged.
// It stays in or moves to quarantine, where [Node.RestoreQuarantined] can copy its records.
// When Adopt returns nil, the change is durable. It is idempotent. cfg.At defaults to the
// current time.
//
//	Retry    ErrLocked if the node is running, a disk error, or ctx ended
//	Refused  *NilContextError, *AdoptError, ErrNotQuarantined, or an invalid
//	         data directory; nothing was changed
func Adopt(ctx context.Context, cfg AdoptConfig) (Adopted, error) {
	if err := checkContext(ctx, "Adopt"); err != nil {
		return Adopted{}, err
	}
	if cfg.At.IsZero() {
		cfg.At = time.Now()
	}
	return topic.Adopt(ctx, cfg)
}
