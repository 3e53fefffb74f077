package storage

import (
	"fmt"
	"strconv"
	"time"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// The directory of a removed member can join its cluster again as a new member. It keeps its
// journal and partition logs. Replica IDs are never reused, so to the new member those are replicas
// that have moved away, and they are flushed, checked and destroyed as such. Each step is durable
// before the next:
//
//	1  IDENTITY: a new nonce and no node ID, but the same cluster ID and epoch (Renew)
//	2  move the metadata directory to quarantine/meta.<replica>~<n> (QuarantineMetadata)
//	3  one journal round that detaches the metadata replica (QuarantineMetadata)
//	4  IDENTITY: the new node ID
//
// Step 1 is atomic. After a crash, an identity with a cluster ID and no node ID continues at step 2.

// metadataDir holds the metadata database and log.
const metadataDir = "meta"

// Renew atomically and durably gives the directory a new nonce, which it returns. It clears the node
// ID, and replaces Identity.Genesis. After an error, the disk holds either identity. Call it only if
// the cluster has removed the node, and before any replica runs.
func (s *Store) Renew(genesis []byte) (Nonce, error) {
	nonce := newNonce(s.journal.rand)
	return nonce, s.logs.retrier.Do(func() error {
		h := s.dataDir
		h.mu.Lock()
		defer h.mu.Unlock()

		id := h.mu.identity
		id.Nonce = nonce
		id.Node = 0
		id.Genesis = genesis
		return h.writeLocked(id)
	})
}

// QuarantineMetadata durably detaches the metadata replica of a renewed directory, and moves its
// files to quarantine with the timestamp at. It is idempotent. It must be called before Replicas and
// WriteRound, and not concurrently with them.
func (s *Store) QuarantineMetadata(at time.Time) error {
	s.mu.Lock()
	states := s.mu.replicas
	s.mu.Unlock()

	why := Reason{Kind: ReasonMovedAway, Text: "the node was removed, and has joined again as a new member", At: at}
	for i := range states {
		st := &states[i]
		if st.Group != MetadataGroup || st.Status != ReplicaLive {
			continue
		}

		// The sync covers a move that an earlier process made and did not sync.
		err := s.logs.retrier.Do(func() error { return s.quarantineAs(metadataDir, metadataStem(st.Replica), why) })
		if err == nil {
			err = fsync.Dir(s.FS(), s.Dir())
		}
		if err == nil {
			err = s.WriteRound([]Frame{{Kind: FrameSetAside, Group: st.Group, Replica: st.Replica}})
		}
		if err != nil {
			return fmt.Errorf("storage: detach the former metadata replica %v: %w", st.Replica, err)
		}

		st.Status = ReplicaSetAside
		st.Tail = nil
	}
	return nil
}

func metadataStem(r ReplicaID) string { return metadataDir + "." + strconv.FormatUint(uint64(r), 10) }
