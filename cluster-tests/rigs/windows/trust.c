/* Adds a certificate in DER to the user's trusted roots, which Wine's certutil can't do: trust.exe FILE */

#include <stdio.h>
#include <windows.h>
#include <wincrypt.h>

int main(int count, char **arguments) {
    BYTE certificate[8192];
    FILE *file = count == 2 ? fopen(arguments[1], "rb") : NULL;
    if (!file) return 2;
    DWORD bytes = (DWORD)fread(certificate, 1, sizeof certificate, file);

    HCERTSTORE store = CertOpenSystemStoreA(0, "ROOT");
    BOOL is_added = CertAddEncodedCertificateToStore(store, X509_ASN_ENCODING, certificate, bytes, CERT_STORE_ADD_ALWAYS, NULL);
    return !(is_added && CertCloseStore(store, 0));
}
