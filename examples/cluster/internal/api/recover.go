package api

import (
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

// RecoveryInfo describes a past forced recovery.
type RecoveryInfo struct {
	Epoch      uint64    `json:"epoch"`       // the recovery epoch that it started
	Plan       string    `json:"plan"`        // its plan's id, as recover prints it
	Planned    time.Time `json:"planned"`     // by the clock of the machine that planned it
	LeftBehind []uint64  `json:"left_behind"` // IDs of the excluded members
	Forced     int       `json:"forced"`      // partitions that continued from one replica
	Lost       int       `json:"lost"`        // partitions with no surviving replica
	Held       bool      `json:"held"`        // the data that it detached may not be removed yet
}

func RecoveriesOf(recoveries []stele.Recovery) (all []RecoveryInfo) {
	for _, r := range recoveries {
		info := RecoveryInfo{
			Epoch: r.Epoch, Plan: hex.EncodeToString(r.Plan[:]), Planned: r.Stamp.Time().UTC(), LeftBehind: []uint64{},
			Forced: len(r.Forced), Lost: len(r.Lost), Held: r.DestructionHeld,
		}
		for _, n := range r.LeftBehind {
			info.LeftBehind = append(info.LeftBehind, uint64(n))
		}
		all = append(all, info)
	}
	return all
}

// HeldBy returns the epoch of the newest recovery that still keeps detached data, or 0.
func HeldBy(recoveries []RecoveryInfo) (epoch uint64) {
	for _, r := range recoveries {
		if r.Held {
			epoch = r.Epoch
		}
	}
	return epoch
}

// HeldUntil explains how to release a directory that a recovery keeps.
func HeldUntil(epoch uint64) string {
	return fmt.Sprintf("a forced recovery holds it, like all detached data, until `cluster recover end-hold -epoch %d`", epoch)
}

// HoldEnded describes the result of ending the holds up to an epoch, and any that remain.
func HoldEnded(before []RecoveryInfo, epoch uint64) string {
	did, left := "no hold was left of", "nothing is held: detached data may be removed"
	if slices.ContainsFunc(before, func(r RecoveryInfo) bool { return r.Held && r.Epoch <= epoch }) {
		did = "ended the hold of"
	}
	if later := HeldBy(before); later > epoch {
		left = fmt.Sprintf("a later one still holds all detached data: recover end-hold -epoch %d", later)
	}
	return fmt.Sprintf("%s recoveries up to epoch %d; %s", did, epoch, left)
}
