package ident

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/feature/mirror/mirrorstate"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A copy names its original in headers with the key stele-first-offset, which producers drop from the copies that
// programs make. Topics and eras are hexadecimal, and the other numbers are decimal. The values are:
//
//	queue/TOPIC/PARTITION/ERA/OFFSET/NAME   a queue's dead letter, and the job that is redriven from it
//	group/TOPIC/PARTITION/ERA/OFFSET/NAME   a group's dead letter
//	mirror/ERA/OFFSET                       a mirrored record
//	TOPIC/NAME/OFFSET                       a job that is redriven from a letter without such a header
//
// The first three need cluster version 13. A header names its queue, because another queue may take the letters as its
// own jobs. Only the headers after the last stele-mirror-source count: devices that are cloned from one disk have equal
// topics and eras, so their letters would be mistaken for each other.
const mirrorPrefix = "mirror/"

// Origins is what the headers of a record say about its originals. A nil *Origins says nothing.
type Origins struct {
	redriven    bool           // the record has been a dead letter of the queue that gets it now
	firstOffset storage.Offset // if so, its offset before that
	own         *Place         // from a redrive or a mirror, or nil
	failed      *ID            // of the record whose dead letter this is, if a group has given up on that; or nil
}

// Redriven reports whether the record has been a dead letter of the queue that gets it now.
func (o *Origins) Redriven() bool { return o != nil && o.redriven }

func (o *Origins) place() (Place, bool) {
	if o == nil || o.own == nil {
		return Place{}, false
	}
	return *o.own, true
}

// IsHeader reports whether h names an original.
func IsHeader(h record.Header) bool { return h.Key == admit.HeaderFirstOffset }

// ReadOrigins returns what a record's headers mean to a reader. It ignores malformed values.
func ReadOrigins(headers []record.Header, reader Reader) *Origins {
	if !slices.ContainsFunc(headers, IsHeader) {
		return nil
	}

	var o Origins
	var source []byte
	for _, h := range headers {
		switch {
		case h.Key == mirrorstate.SourceHeader:
			o = Origins{}
			source = h.Value
		case IsHeader(h):
			o.add(string(h.Value), reader, source)
		}
	}
	return &o
}

// add takes in the value of a header, which follows the name of a mirror's source unless that is nil.
func (o *Origins) add(value string, reader Reader, source []byte) {
	if place, ok := parseMirrored(value, source); ok {
		o.own = &place
		return
	}

	id, hasEra, ok := parseLetter(value)
	switch {
	case !ok:
	case id.Kind == Group:
		o.failed = &id
	case id.Reader == reader:
		o.redriven = true
		o.firstOffset = id.Offset
		o.own = nil
		if hasEra {
			o.own = &id.Place
		}
	}
}

// parseMirrored returns the place of a mirrored record. A sender writes the value, but can only send under its own name,
// so the era depends on that name too. The partition is left out, because a restored destination may choose another.
func parseMirrored(value string, source []byte) (_ Place, ok bool) {
	rest, mirrored := strings.CutPrefix(value, mirrorPrefix)
	stream, number, _ := strings.Cut(rest, "/")
	offset, err := strconv.ParseUint(number, 10, 63)
	if !mirrored || source == nil || err != nil {
		return Place{}, false
	}
	return Place{Era: digest(append(codec.AppendBytes(nil, source), stream...)), Offset: storage.Offset(offset)}, true
}

func parseLetter(value string) (id ID, hasEra, ok bool) {
	fields := strings.SplitN(value, "/", 6)
	if hasEra = len(fields) == 6; len(fields) == 3 {
		fields = []string{string(Queue), fields[0], "0", "0", fields[2], fields[1]}
	} else if !hasEra {
		return id, false, false
	}

	topic, badTopic := hex.DecodeString(fields[1])
	partition, badPartition := strconv.ParseUint(fields[2], 10, 32)
	eraID, badEra := strconv.ParseUint(fields[3], 16, 64)
	offset, badOffset := strconv.ParseUint(fields[4], 10, 63)
	kind := Kind(fields[0])

	numbers := badTopic == nil && badPartition == nil && badEra == nil && badOffset == nil
	if !numbers || len(topic) != len(id.Topic) || (kind != Queue && kind != Group) {
		return id, false, false
	}
	id.Reader = Reader{kind, fields[5], [8]byte(topic)}
	id.Place = Place{uint32(partition), era.ID(eraID), storage.Offset(offset)}
	return id, hasEra, true
}

func digest(b []byte) era.ID {
	sum := sha256.Sum256(b)
	return era.ID(binary.LittleEndian.Uint64(sum[:]))
}

// MirrorPrefix returns what the headers of a stream's records begin with, while its source has one recovery epoch.
func MirrorPrefix(stream mirrorstate.ID, g mirrorstate.Generation, epoch uint32) []byte {
	return fmt.Appendf(nil, "%s%x/", mirrorPrefix, uint64(digest(codec.AppendUvarints(stream[:], uint64(g), uint64(epoch)))))
}

// MirrorHeader returns the header of the record at an offset of a stream's source. It must follow stele-mirror-source.
func MirrorHeader(prefix []byte, offset storage.Offset) record.Header {
	return record.Header{Key: admit.HeaderFirstOffset, Value: strconv.AppendInt(slices.Clip(prefix), int64(offset), 10)}
}

// ForLetter returns a record that has failed at a place of its reader's topic, with the headers that its dead letter
// needs. It does not change r's headers.
func ForLetter(r record.Record, reader Reader, at Place) record.Record {
	o := ReadOrigins(r.Headers, reader)

	// A job keeps the place of its first failure, and so does the letter of a group's letter.
	if o.Redriven() || (reader.Kind == Group && o != nil && o.failed != nil) {
		return r
	}
	if mirrored, ok := o.place(); ok {
		at = mirrored
	}

	value := fmt.Appendf(nil, "%s/%x/%d/%x/%d/%s", reader.Kind, reader.Topic, at.Partition, uint64(at.Era), int64(at.Offset), reader.Name)
	r.Headers = append(WithoutPlace(r).Headers, record.Header{Key: admit.HeaderFirstOffset, Value: value})
	return r
}

// ForRedrive returns a queue's dead letter with a header that names the job. failedAt is the offset in the letter's
// other headers. It does not change r's headers.
func ForRedrive(r record.Record, reader Reader, failedAt storage.Offset) record.Record {
	if ReadOrigins(r.Headers, reader).Redriven() {
		return r
	}

	value := fmt.Appendf(nil, "%x/%s/%d", reader.Topic, reader.Name, int64(failedAt))
	r.Headers = append(WithoutPlace(r).Headers, record.Header{Key: admit.HeaderFirstOffset, Value: value})
	return r
}

// WithoutPlace returns r with a copy of its headers, less those that would give a reader the place of another record. Two
// letters of one mirrored record would otherwise count as one.
func WithoutPlace(r record.Record) record.Record {
	r.Headers = slices.DeleteFunc(slices.Clone(r.Headers), func(h record.Header) bool {
		return IsHeader(h) && !strings.HasPrefix(string(h.Value), string(Group)+"/")
	})
	return r
}

// Hide removes the headers that name originals, in place, so that a program sees those that the record was produced with.
func Hide(r *record.Record) {
	if r.Headers = slices.DeleteFunc(r.Headers, IsHeader); len(r.Headers) == 0 {
		r.Headers = nil
	}
}
