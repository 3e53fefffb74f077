package group

import (
	"github.com/stelelog/stele/internal/feature/group/consume"
	"github.com/stelelog/stele/topic/group"
)

// The values that users see are declared in package topic/group.
type (
	Config      = group.Config
	Record      = group.Record
	Info        = group.Info
	Member      = group.Member
	Partition   = group.Partition
	RecordError = group.RecordError
)

// The errors that users see.
var (
	ErrNotFound       = group.ErrNotFound
	ErrActive         = group.ErrActive
	ErrLimit          = group.ErrLimit
	ErrRevoked        = group.ErrRevoked
	ErrProcessTimeout = group.ErrProcessTimeout
)

func deliveryOf(r *Record) *consume.Delivery { return group.Internals(r) }

// claimOf returns the claim under which r was delivered, or nil.
func claimOf(r *Record) *claim {
	k, _ := deliveryOf(r).Claim.(*claim)
	return k
}

// IsClaim implements consume.Claim.
func (*claim) IsClaim() {}
