package api

import (
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

// RecoveryInfo is a forced recovery that the cluster went through.
type RecoveryInfo struct {
	Epoch      uint64    `json:"epoch"`       // that it began
	Plan       string    `json:"plan"`        // its plan's id, as recover prints it
	Planned    time.Time `json:"planned"`     // by the clock of whoever planned it
	LeftBehind []uint64  `json:"left_behind"` // ids of members that did not come along
	Forced     int       `json:"forced"`      // partitions that went on from one replica
	Lost       int       `json:"lost"`        // partitions of which none was left
	Held       bool      `json:"held"`        // what was set aside may not be destroyed
}

func RecoveriesOf(recoveries []stele.Recovery) (all []RecoveryInfo) {
	for _, r := range recoveries {
		info := RecoveryInfo{
			Epoch:      r.Epoch,
			Plan:       hex.EncodeToString(r.Plan[:]),
			Planned:    r.Stamp.Time().UTC(),
			LeftBehind: []uint64{},
			Forced:     len(r.Forced),
			Lost:       len(r.Lost),
			Held:       r.DestructionHeld,
		}

		for _, n := range r.LeftBehind {
			info.LeftBehind = append(info.LeftBehind, uint64(n))
		}
		all = append(all, info)
	}
	return all
}

// HeldBy is the epoch of the newest recovery that holds what was set aside; 0: none does.
func HeldBy(recoveries []RecoveryInfo) (epoch uint64) {
	for _, r := range recoveries {
		if r.Held {
			epoch = r.Epoch
		}
	}
	return epoch
}

// HeldUntil says of a directory what ends its hold.
func HeldUntil(epoch uint64) string {
	return fmt.Sprintf("a forced recovery holds it, with all that is set aside, until `recover end-hold -epoch %d`", epoch)
}

// HoldEnded says what ending the holds up to an epoch did, and what is held still.
func HoldEnded(before []RecoveryInfo, epoch uint64) string {
	did := "no hold was left of"
	left := "nothing is held: what was set aside may be destroyed"
	if slices.ContainsFunc(before, func(r RecoveryInfo) bool { return r.Held && r.Epoch <= epoch }) {
		did = "ended the hold of"
	}
	if later := HeldBy(before); later > epoch {
		left = fmt.Sprintf("a later one still holds all that was set aside: recover end-hold -epoch %d", later)
	}
	return fmt.Sprintf("%s recoveries up to epoch %d; %s", did, epoch, left)
}
