package batch

// IsCopy reports whether data is a batch that advances a stream from another partition. It reads
// only the header of a plain batch.
func IsCopy(data []byte) bool {
	if len(data) < HeaderSize || data[offFormat] != clauseFormat {
		return false
	}
	b, _, err := Read(data)
	return err == nil && (b.Clause(ClauseRelay) != nil || b.Clause(ClauseFanout) != nil)
}
