package storage

import (
	"fmt"
	"strconv"
	"time"

	"github.com/stelelog/stele/internal/disk/sealed"
)

// The REASON file records why a directory was quarantined. It is a sealed text (see
// package sealed):
//
//	stele quarantine 2
//	from "<name in topics/>"       for a replica, with '.' in place of '/'
//	kind <word>                    up to 32 of a-z and '-'
//	time <decimal>                 Unix time in milliseconds, or 0
//	reason "<sentence>"
//	crc32c <8 hexadecimal digits>
//
// Version 1 has no kind or time and is read as kind "other". An unknown kind, written by a
// newer release, is preserved.
const (
	reasonFile    = "REASON"
	reasonName    = "quarantine"
	reasonVersion = 2

	maxReasonKind = 32
)

// ReasonKind is why a directory was moved to quarantine.
type ReasonKind string

const (
	// ReasonOther means that an older release recorded no kind.
	ReasonOther ReasonKind = "other"
	// ReasonDeleted means that the topic was deleted.
	ReasonDeleted ReasonKind = "deleted"
	// ReasonUnknown means that the cluster metadata has no record of the incarnation.
	ReasonUnknown ReasonKind = "unknown"
	// ReasonMovedAway means that the replica was reassigned and its group confirmed it.
	ReasonMovedAway ReasonKind = "moved-away"
	// ReasonLonger means that the replica was reassigned but holds entries that its group
	// lacks.
	ReasonLonger ReasonKind = "longer-than-promoted"
	// ReasonMisnamed means that the directory's name is not <topic>@<incarnation>.
	ReasonMisnamed ReasonKind = "misnamed"
	// ReasonUnmarked means that the directory has no marker (INCARNATION file).
	ReasonUnmarked ReasonKind = "unmarked"
	// ReasonForeign means that the INCARNATION file names another topic or incarnation.
	ReasonForeign ReasonKind = "foreign"
	// ReasonDamaged means that the INCARNATION file or the data is corrupt.
	ReasonDamaged ReasonKind = "damaged"
	// ReasonAdopted means that an operator supplied the INCARNATION file with [Adopt].
	ReasonAdopted ReasonKind = "adopted"
	// ReasonRecovery means that a forced recovery excluded the directory.
	ReasonRecovery ReasonKind = "recovery"
)

// HeldForPerson reports whether a directory quarantined for this reason is kept until an
// operator deletes it, even if its topic is deleted. It is true for unknown kinds.
func (k ReasonKind) HeldForPerson() bool {
	switch k {
	case ReasonOther, ReasonDeleted, ReasonUnknown, ReasonMovedAway:
		return false
	}
	return true
}

func (k ReasonKind) validate() error {
	ok := k != "" && len(k) <= maxReasonKind
	for _, c := range k {
		ok = ok && (c == '-' || ('a' <= c && c <= 'z'))
	}
	if !ok {
		return fmt.Errorf("kind %q: want 1 to %d of a-z and '-'", string(k), maxReasonKind)
	}
	return nil
}

// Reason is why, and when, a directory was moved to quarantine.
type Reason struct {
	Kind ReasonKind
	Text string    // human-readable explanation
	At   time.Time // set by the caller, stored in milliseconds; zero if unknown
}

// encodeReason encodes a REASON file. r.Kind must be valid.
func encodeReason(from string, r Reason) []byte {
	var at int64
	if !r.At.IsZero() {
		at = r.At.UnixMilli()
	}
	return sealed.Encode(reasonName, reasonVersion, []sealed.Field{
		{Key: "from", Value: strconv.Quote(from)},
		{Key: "kind", Value: string(r.Kind)},
		{Key: "time", Value: strconv.FormatInt(at, 10)},
		{Key: "reason", Value: strconv.Quote(r.Text)},
	})
}

func decodeReason(text []byte) (from string, r Reason, err error) {
	version, err := sealed.Version(reasonName, text)
	if err != nil {
		return "", r, err
	}

	var v []string
	switch version {
	case 1:
		if v, err = sealed.Decode(text, "from", "reason"); err == nil {
			v = []string{v[0], string(ReasonOther), "0", v[1]}
		}
	case reasonVersion:
		v, err = sealed.Decode(text, "from", "kind", "time", "reason")
	default:
		err = fmt.Errorf("format version %d, this release supports 1 to %d", version, reasonVersion)
	}
	if err != nil {
		return "", r, err
	}

	if from, err = strconv.Unquote(v[0]); err != nil {
		return "", r, fmt.Errorf("%w: from %q", sealed.ErrMalformed, v[0])
	}
	if r.Text, err = strconv.Unquote(v[3]); err != nil {
		return "", Reason{}, fmt.Errorf("%w: reason %q", sealed.ErrMalformed, v[3])
	}
	r.Kind = ReasonKind(v[1])
	if err = r.Kind.validate(); err != nil {
		return "", Reason{}, fmt.Errorf("%w: %w", sealed.ErrMalformed, err)
	}

	at, err := strconv.ParseInt(v[2], 10, 64)
	if err != nil || strconv.FormatInt(at, 10) != v[2] {
		return "", Reason{}, fmt.Errorf("%w: time %q", sealed.ErrMalformed, v[2])
	}
	if at != 0 {
		r.At = time.UnixMilli(at).UTC()
	}
	return from, r, nil
}
