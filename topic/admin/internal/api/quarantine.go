package api

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic"
)

// QuarantineAnswer is what is in quarantine on a node.
type QuarantineAnswer struct {
	Node        string            `json:"node"`
	Quarantined []QuarantinedInfo `json:"quarantined"`
}

// QuarantinedInfo is a directory in quarantine.
type QuarantinedInfo struct {
	Dir         string               `json:"dir"` // below quarantine/
	Kind        string               `json:"kind"`
	Reason      string               `json:"reason"`
	Since       *time.Time           `json:"since,omitempty"` // by the node's clock; none: not known
	Topic       string               `json:"topic,omitempty"`
	Incarnation string               `json:"incarnation,omitempty"`
	Fate        string               `json:"fate,omitempty"` // what the metadata of the node say of it; none of a stopped node
	Marker      string               `json:"marker,omitempty"`
	Kept        string               `json:"kept,omitempty"` // why it was not reclaimed, when that was tried last
	Bytes       int64                `json:"bytes"`
	Logs        []quarantinedLogInfo `json:"logs"`
}

type quarantinedLogInfo struct {
	Partition uint32 `json:"partition"`
	Replica   uint64 `json:"replica"`
	Bytes     int64  `json:"bytes"`
	Start     int64  `json:"start_offset"`
}

// RestoreRequest says what is restored to which topic.
type RestoreRequest struct {
	Dirs       []string `json:"dirs"`
	Topic      string   `json:"topic"`
	Partitions uint32   `json:"partitions,omitempty"` // 0: as many as are known
	Replicas   uint32   `json:"replicas,omitempty"`
	Partial    bool     `json:"partial,omitempty"`
	Resume     bool     `json:"resume,omitempty"`
}

// RestoreAnswer is what was restored, all or a part: then there is an error.
type RestoreAnswer struct {
	Topic       string              `json:"topic"`
	Incarnation string              `json:"incarnation"` // of which the records were
	Records     uint64              `json:"records"`     // in the topic
	Partitions  []restoredPartition `json:"partitions"`
	Error       string              `json:"error,omitempty"`
	Outcome     string              `json:"outcome,omitempty"`
	Code        string              `json:"code,omitempty"`
}

func QuarantinedOf(q *stele.Quarantined) QuarantinedInfo {
	info := QuarantinedInfo{
		Dir:    strings.TrimPrefix(q.Dir, "quarantine/"),
		Kind:   string(q.Reason.Kind),
		Reason: q.Reason.Text,
		Fate:   string(q.Fate),
		Topic:  q.Topic,
		Bytes:  q.Bytes,
		Logs:   []quarantinedLogInfo{},
	}

	if q.ReasonErr != nil {
		info.Reason = "not known: " + q.ReasonErr.Error()
	}
	if !q.Reason.At.IsZero() {
		info.Since = &q.Reason.At
	}
	if !q.Incarnation.IsZero() {
		info.Incarnation = q.Incarnation.String()
		if q.Foreign != nil {
			info.Marker = q.Foreign.Error()
		}
	}
	if IsHeld(q.Kept) {
		info.Kept = "a forced recovery held it"
	} else if q.Kept != nil {
		info.Kept = q.Kept.Error()
	}

	for _, l := range q.Logs {
		info.Logs = append(info.Logs, quarantinedLogInfo{l.Partition, uint64(l.Replica), l.Bytes, int64(l.Start)})
	}
	return info
}

// IsHeld reports whether something was not reclaimed for a forced recovery.
func IsHeld(err error) bool {
	var unconfirmed *stele.ConfirmError
	return errors.As(err, &unconfirmed) && unconfirmed.Reason == stele.ConfirmHeld
}

type restoredPartition struct {
	Partition uint32   `json:"partition"`
	Dir       string   `json:"dir,omitempty"` // none: it was in none of the directories
	Start     int64    `json:"start_offset"`  // of what was there
	End       int64    `json:"end_offset"`
	Records   uint64   `json:"records"` // that can be read
	Restored  uint64   `json:"restored"`
	Found     uint64   `json:"found,omitempty"` // that an earlier call has restored
	Lost      []string `json:"lost,omitempty"`
}

func RestoredOf(done *stele.Restored) RestoreAnswer {
	a := RestoreAnswer{
		Topic:       done.Topic.Name,
		Incarnation: done.Incarnation.String(),
		Records:     done.Records,
		Partitions:  []restoredPartition{},
	}

	for _, p := range done.Partitions {
		out := restoredPartition{p.Partition, p.Dir, int64(p.Start), int64(p.End), p.Records, p.Restored, p.Found, nil}
		for _, l := range p.Lost {
			to := "the end"
			if l.To != topic.NoOffset {
				to = fmt.Sprint("before ", l.To)
			}
			out.Lost = append(out.Lost, fmt.Sprintf("from offset %d to %s: %v", l.From, to, l.Err))
		}
		a.Partitions = append(a.Partitions, out)
	}
	return a
}
