// Package result defines the benchmark's JSON output and summarizes repeated runs.
package result

import (
	"encoding/json"
	"fmt"
	"io"
	"time"
)

// A Cell holds the parameters of one run.
type Cell struct {
	Mode       string        `json:"mode"`
	Subject    string        `json:"subject"`
	ValueSize  int           `json:"value_size"`
	Partitions int           `json:"partitions"`
	Nodes      int           `json:"nodes"`
	Inflight   int           `json:"inflight"` // over all partitions; workers in queue mode
	Batch      int           `json:"batch"`    // records per write or acknowledgement
	Sync       bool          `json:"sync"`     // use blocking calls only
	Durable    bool          `json:"durable"`
	Warmup     time.Duration `json:"warmup_ns"`
	Duration   time.Duration `json:"duration_ns"`
	LoadBytes  int64         `json:"load_bytes"`
	Rate       int           `json:"rate"` // records per second in open-loop modes
	Rep        int           `json:"rep"`
	PeerBatch  int           `json:"peer_batch,omitempty"`      // records per write of all subjects but Stele; Inflight counts records
	DiskLimit  int           `json:"disk_limit_mb_s,omitempty"` // MB/s for all nodes together, or zero

	Encrypted bool `json:"encrypted,omitempty"` // Stele has a secret, and the peers have mutual TLS

	Values   string        `json:"values,omitempty"`   // "json", or empty for random bytes
	Codec    string        `json:"codec,omitempty"`    // of Stele's producers; empty for none
	Arrivals int           `json:"arrivals,omitempty"` // independent calls per second, instead of Inflight callers
	Delay    time.Duration `json:"delay_ns,omitempty"` // one way, between nodes
	Client   bool          `json:"client,omitempty"`   // calls come from a client, whose links also have Delay
	Stale    bool          `json:"stale,omitempty"`    // Stele's reads ask one replica, as JetStream's do
	Keys     int           `json:"keys,omitempty"`     // in the store; zero for 64 per writer
	Writes   int           `json:"writes,omitempty"`   // percent of the calls in get mode that are puts
	Prefetch int           `json:"prefetch,omitempty"` // jobs that each of Stele's nodes may lease ahead of its workers
	Tenants  int           `json:"tenants,omitempty"`  // of Stele's backlog, with limits that never bind
	Ordered  bool          `json:"ordered,omitempty"`  // Stele's backlog has OrderByKey, and a key for each job
}

// HasSubject reports whether the cell's mode measures a subject, and not the machine.
func (c Cell) HasSubject() bool { return c.Mode != "limits" && c.Mode != "disk" }

// A Machine says what was measured, and where.
type Machine struct {
	Commit string `json:"commit"` // with "-dirty" if the source differed from it
	Go     string `json:"go"`
	CPU    string `json:"cpu"`
	CPUs   int    `json:"cpus"`
}

// A DiskSpeed holds the MB/s of writes of 1 MiB. Writeback is measured only on a limited
// disk, and Direct only where the file system supports it.
type DiskSpeed struct {
	Synced    float64 `json:"synced_mb_s"`              // three writers that sync after each write
	Direct    float64 `json:"direct_mb_s,omitempty"`    // the same with O_DIRECT
	Writeback float64 `json:"writeback_mb_s,omitempty"` // by the kernel's flusher threads
	InMemory  bool    `json:"in_memory,omitempty"`      // the files, or the limited disk's image, are on a tmpfs
}

// A Result is the outcome of one run. CPU, memory and I/O figures cover the whole
// process: all nodes and the load generator.
type Result struct {
	Cell
	At          string             `json:"at"`
	Machine     Machine            `json:"machine,omitzero"`
	Disk        DiskSpeed          `json:"disk,omitzero"` // measured before the run's repetition
	Err         string             `json:"err,omitempty"`
	Unsupported bool               `json:"unsupported,omitempty"` // Err says that the subject lacks a feature
	Note        string             `json:"note,omitempty"`        // the subject's version and settings
	Noisy       bool               `json:"noisy,omitempty"`       // OtherCPU exceeded the limit
	API         string             `json:"api,omitempty"`
	StartS      float64            `json:"start_s"` // until every partition has a leader
	WallS       float64            `json:"wall_s"`  // of the whole process; zero if the run continued an earlier one
	Seconds     float64            `json:"seconds"`
	Ops         int64              `json:"ops"`
	Errors      int64              `json:"errors"`
	FirstErr    string             `json:"first_err,omitempty"`
	OpsPerS     float64            `json:"ops_per_s"`
	MBPerS      float64            `json:"mb_per_s"`
	P50us       float64            `json:"p50_us"`
	P99us       float64            `json:"p99_us"`
	P999us      float64            `json:"p999_us"`
	MaxUs       float64            `json:"max_us"`
	CPUSPerMop  float64            `json:"cpu_s_per_mop"`
	CPUPct      float64            `json:"cpu_pct"` // of one core
	PeakRSSMiB  float64            `json:"peak_rss_mib"`
	RSSMiB      float64            `json:"rss_mib"`
	WriteAmp    float64            `json:"write_bytes_per_payload_byte"`
	DiskAmp     float64            `json:"vda_bytes_per_payload_byte"` // all writes to the data directory's device
	OtherCPU    float64            `json:"other_cpu_pct"`              // of all cores, used outside the process
	DiskCPU     float64            `json:"disk_cpu_pct,omitempty"`     // of one core, used to serve a limited disk
	Steal       float64            `json:"steal_pct"`
	Extra       map[string]float64 `json:"extra,omitempty"` // depends on the mode
}

// Read decodes a sequence of JSON results.
func Read(r io.Reader) ([]Result, error) {
	var results []Result
	for decoder := json.NewDecoder(r); ; {
		var next Result
		switch err := decoder.Decode(&next); {
		case err == io.EOF:
			return results, nil
		case err != nil:
			return nil, fmt.Errorf("result %d: %w", len(results)+1, err)
		}
		results = append(results, next)
	}
}

// ModeNote separates the subject's settings in Result.Note from those of the mode.
const ModeNote = ". In this mode: "
