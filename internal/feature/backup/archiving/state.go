package archiving

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// An ID identifies a point, and the backup in it. It is random.
type ID = [16]byte

// State is what a cluster knows of its archive. Times are the cluster's, in Unix ms.
type State struct {
	revision uint64 // rises with each change, so that no value returns

	Every, MaxHold time.Duration     // the writer's settings; zero while archiving is off
	Exclude        status.Exclusions // the writer's too
	Writer         storage.NodeID    // the present one, or the last if Claim is 0
	Claim          uint64            // random; identifies the writer's turn

	// Verified is the time before which the archive has everything, or when archiving began.
	Verified int64
	Released bool // the hold has ended early, until Verified advances

	History string // empty until there is one
	Parent  string // the history that a new one replaces, after a restore or a forced recovery
	Epoch   uint64 // of forced recovery, when the history began
	Number  uint64 // of the last point; 0 if there is none
	Last    ID
	// Pending lists the points that a writer may have created as the next. Each was recorded after
	// its cut, so a copy of the cluster that knows an ID also has that point's records.
	Pending []ID

	BaseTime            int64 // Base.Oldest of the last full backup; 0 once the store is known to be damaged
	BaseBytes, NewBytes int64 // its size, and that of the increments since

	Lost, Breaks uint64 // records that the archive missed, and how often it missed anything
	BreakTime    int64
	Break        string // what happened last

	Paused time.Duration // for which points have delayed deliveries, in all

	Failure string // why the last point failed, or ""
	Upkeep  string // why the last full backup or deletion failed, or ""
}

// On reports whether archiving is turned on.
func (s State) On() bool { return s.Every > 0 }

// Damaged reports whether the last point cannot be restored until there is a new full backup.
func (s State) Damaged() bool { return s.Number > 0 && s.BaseTime == 0 }

// Text shortens a message to the length that a State holds.
func Text(message string) string {
	return strings.ToValidUTF8(message[:min(len(message), maxText)], "")
}

// NoteBackup records the time at which a successful backup began.
func (m *Member) NoteBackup(ctx context.Context, began time.Time) error {
	return m.Env.Meta.SetSetting(ctx, backupKey, strconv.FormatInt(began.UnixMilli(), 10))
}

// Status describes the cluster's archive and its last backup, from the local metadata.
func (m *Member) Status() (b status.Backups) {
	if m.Env.Meta.IsClient() {
		return b
	}

	value, _, _ := m.Env.Meta.Setting(backupKey) // without it, there is no time to report
	if ms, err := strconv.ParseInt(value, 10, 64); err == nil {
		b.LastBackup = time.UnixMilli(ms)
	}

	s, err := m.State()
	if err != nil || !s.On() {
		return b
	}

	var writer metastore.Member
	if s.Claim != 0 {
		writer, _ = m.Env.Meta.Member(s.Writer)
	}
	b.Archive = &status.Archive{
		History:  s.History,
		Point:    s.Number,
		Writer:   writer.Name,
		Every:    s.Every,
		Exclude:  s.Exclude,
		Verified: time.UnixMilli(s.Verified),
		Behind:   m.Behind(s),
		Holding:  m.Holds(s),
		Damaged:  s.Damaged(),
		Lost:     s.Lost,
		Breaks:   s.Breaks,
		Break:    s.Break,
		Failure:  s.Failure,
		Upkeep:   s.Upkeep,
		Paused:   s.Paused,
	}
	if s.Breaks > 0 {
		b.Archive.BreakTime = time.UnixMilli(s.BreakTime)
	}

	age := m.Time.Now().Sub(b.Archive.Verified)
	if now, ok := m.Time.Read(); ok {
		age = now.Since(b.Archive.Verified)
	}
	b.Archive.Age = max(age, 0)
	return b
}
