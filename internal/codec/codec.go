// Package codec provides the primitives of Stele's disk and wire formats.
//
// Encode with the Append functions here and in encoding/binary. To decode, read
// every field and check for an error once:
//
//	d := codec.NewDecoder(b, errMalformed)
//	d.Version(1)
//	v := value{id: d.Uvarint(), name: d.String(maxName)}
//	return v, d.End()
package codec

import (
	"encoding/binary"
	"hash/crc32"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC-32C of b.
func Checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// UpdateChecksum returns the result of adding b to the CRC-32C sum.
func UpdateChecksum(sum uint32, b []byte) uint32 { return crc32.Update(sum, castagnoli, b) }

// AppendBytes appends the length of v as a uvarint, followed by v.
func AppendBytes[T ~string | ~[]byte](b []byte, v T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(v))), v...)
}

// AppendUvarints appends each value as a uvarint.
func AppendUvarints[T ~int | ~int64 | ~uint32 | ~uint64](b []byte, values ...T) []byte {
	for _, v := range values {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return b
}

// AppendBool appends one byte, 0 or 1.
func AppendBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}
