package mirrorstate

import (
	"encoding/binary"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// A sender may have no open port, so it tells partition 0 of its destination how each of its streams fares. Reports need
// cluster version 11, and backups leave them out. See format.go for the notation.
//
//	report   contact (a varint) | lag + 1 | reason (1) | detail | epoch | offset
//	command  version (1) | 6 (report) | count | each: stream ID (16) | report

const (
	// MaxDetail bounds Report.Detail, in bytes.
	MaxDetail = 400
	// LagUnknown is the lag of a sender that cannot reach its source.
	LagUnknown = -1

	// minReportSize is the shortest encoding of a report.
	minReportSize = 6
)

// A Reason says why a stream has stopped. The values are on disk.
type Reason uint8

// The reasons. A value that a later release adds counts as Refused.
const (
	Running       Reason = 0 // it has not stopped
	Stalled       Reason = 1 // its attempts keep failing, for a reason that may pass
	Refused       Reason = 2 // a cluster refuses it, for a reason that is not listed here
	RecordRefused Reason = 3 // the destination does not take its next record
	Diverged      Reason = 4 // the source lacks the record that was copied last
	MissedDelete  Reason = 5 // the source has removed tombstones that were not copied
	LostKeys      Reason = 6 // a compacted source has lost records that were copied
	Circle        Reason = 7 // the source has records that came from the destination
)

// A Report is what the sender of a stream has last said about it. The zero value stands for none.
type Report struct {
	Contact int64 // when it arrived, in Unix ms; the leader sets it
	Lag     int64 // in records, or LagUnknown
	Reason  Reason
	Detail  string // the sender's error; it comes from another party, and may be any bytes
	// DivergedAt, if not zero, is a mark whose last record the source was seen to lack. The stream must not continue there
	// merely because the source has since removed the evidence.
	DivergedAt ext.Mark
}

func (r Report) append(b []byte) []byte {
	b = binary.AppendVarint(b, r.Contact)
	b = codec.AppendUvarints(b, r.Lag+1)
	b = codec.AppendBytes(append(b, byte(r.Reason)), r.Detail)
	return appendMark(b, r.DivergedAt)
}

func readReport(d *codec.Decoder) (r Report) {
	r.Contact = d.Varint()
	r.Lag = int64(d.UvarintMax(math.MaxInt64)) - 1
	r.Reason = Reason(d.Byte())
	r.Detail = d.String(MaxDetail)
	r.DivergedAt = readMark(d)
	return r
}

func appendMark(b []byte, m ext.Mark) []byte {
	return codec.AppendUvarints(b, uint64(m.Epoch), uint64(m.Offset))
}

func readMark(d *codec.Decoder) (m ext.Mark) {
	m.Epoch = d.Uvarint32()
	m.Offset = storage.Offset(d.UvarintMax(math.MaxInt64))
	return m
}

// A streamReport is a report and the stream that it is about.
type streamReport struct {
	id ID
	Report
}

func encodeReports(reports ...streamReport) []byte {
	b := codec.AppendUvarints(begin(opReport), len(reports))
	for _, r := range reports {
		b = r.append(append(b, r.id[:]...))
	}
	return b
}

func readReports(d *codec.Decoder) (reports []streamReport) {
	for range d.CountMax(MaxStreams, len(ID{})+minReportSize) {
		var r streamReport
		d.Fill(r.id[:])
		r.Report = readReport(d)
		reports = append(reports, r)
	}
	return reports
}

// Report returns the last report about a stream. Only partition 0 has any.
func (s *State) Report(id ID) Report { return s.reports[id] }

// report stores reports. It passes over those about streams that have been forgotten.
func (s *State) report(reports []streamReport) {
	for _, r := range reports {
		if _, open := s.streams[r.id]; open && r.Report != (Report{}) {
			s.reports[r.id] = r.Report
		}
	}
}
