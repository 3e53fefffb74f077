// Package textfile reads configuration text as editors and shells save it.
package textfile

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"os"
	"regexp"

	"golang.org/x/text/encoding/unicode"
)

// Read returns the decoded contents of a file.
func Read(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	return Decode(data), err
}

// Decode converts UTF-8 or UTF-16 text to UTF-8 without a byte order mark. UTF-16
// without a mark is recognized if its first character is ASCII.
func Decode(data []byte) []byte {
	switch {
	case len(data) < 2:
	case data[0] == 0xff && data[1] == 0xfe, data[0] != 0 && data[1] == 0:
		data = fromUTF16(data, unicode.LittleEndian)
	case data[0] == 0xfe && data[1] == 0xff, data[0] == 0 && data[1] != 0:
		data = fromUTF16(data, unicode.BigEndian)
	}
	return bytes.TrimLeft(data, "\ufeff")
}

func fromUTF16(data []byte, order unicode.Endianness) []byte {
	// The decoder replaces invalid input and does not fail.
	text, _ := unicode.UTF16(order, unicode.IgnoreBOM).NewDecoder().Bytes(data)
	return text
}

// pemPadding matches what hides a block from encoding/pem: indentation, blank
// lines, CR line endings and the byte order marks of concatenated files.
var pemPadding = regexp.MustCompile(`(^|[\r\n\x{feff}])[\s\x{feff}]*`)

// ReadPEM is Read for PEM files. It also repairs the line structure, because
// encoding/pem silently skips a block that does not start its own line.
func ReadPEM(path string) ([]byte, error) {
	text, err := Read(path)
	if err != nil {
		return nil, err
	}
	text = bytes.ReplaceAll(text, []byte("----------BEGIN"), []byte("-----\n-----BEGIN"))
	return pemPadding.ReplaceAll(text, []byte("\n")), nil
}

// Certificates returns the valid certificates in the result of ReadPEM.
func Certificates(text []byte) (all []*x509.Certificate) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err == nil && block.Type == "CERTIFICATE" {
			all = append(all, cert)
		}
	}
	return all
}

// keyMaterial matches PEM, base64 of PEM, base64 of DER, and raw DER.
var keyMaterial = regexp.MustCompile(`-----BEGIN|LS0tLS1CRUdJT|^\s*M[A-I][A-Za-z0-9+/=\s]{62,}$|[\x00-\x08]`)

// IsKeyMaterial reports whether s, given as a path, looks like the contents of a
// key or certificate file. Such a value must not appear in an error.
func IsKeyMaterial(s string) bool { return keyMaterial.MatchString(s) }
